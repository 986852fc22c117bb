package conformance;

import static conformance.GrpcCases.SP;
import static conformance.GrpcCases.conf;
import static conformance.Kit.eq;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.LiteSimpleConsumer;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.remoting.protocol.subscription.CustomizedRetryPolicy;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** A parent of lite topics, with its clients. A message is a word such as {@code a0}, whose first letter is its lite topic. */
final class Parent {
    /** An invisible time that outlasts a case. */
    static final Duration LONG = Duration.ofMinutes(30);

    final String topic;
    final Producer producer;
    private final Kit k;

    /** Attributes have the form {@code KEY=VALUE}. */
    Parent(Kit k, String... attributes) throws Exception {
        this.k = k;
        topic = k.topic(k.name("t"), 4, 6, additions("message.type=LITE", attributes));
        producer = GrpcCases.producer(k, null, topic);
    }

    private static Map<String, String> additions(String first, String... others) {
        List<String> all = new ArrayList<>(List.of(others));
        all.add(first);
        Map<String, String> map = new HashMap<>();
        all.forEach(pair -> map.put("+" + pair.split("=")[0], pair.split("=")[1]));
        return map;
    }

    String group(String... attributes) throws Exception {
        return group(config -> { }, attributes);
    }

    /** Creates a bound, ordered group whose push consumers retry after 200 ms. */
    String group(Consumer<SubscriptionGroupConfig> change, String... attributes) throws Exception {
        SubscriptionGroupConfig config = new SubscriptionGroupConfig();
        config.setGroupName(k.name("g"));
        config.setConsumeMessageOrderly(true);
        config.setAttributes(additions("lite.bind.topic=" + topic, attributes));
        CustomizedRetryPolicy delays = new CustomizedRetryPolicy();
        delays.setNext(new long[] {200, 200, 200, 200});
        config.getGroupRetryPolicy().setCustomizedRetryPolicy(delays);
        change.accept(config);
        for (String master : k.masters().values()) {
            Kit.idempotent(() -> k.admin().createAndUpdateSubscriptionGroupConfig(master, config));
        }
        return config.getGroupName();
    }

    /** Sends the words, and waits until consumers can read them: an offset option refers to the end of the queue. */
    void send(String words) throws Exception {
        long end = k.sumMax(topic) + words(words).size();
        for (String word : words(words)) {
            producer.send(GrpcCases.msg(topic, word).setLiteTopic(word.substring(0, 1)).build());
        }
        Kit.until(10_000, end + " messages in " + topic, () -> k.sumMax(topic) >= end);
    }

    LiteSimpleConsumer simple(String group, String... names) throws Exception {
        LiteSimpleConsumer consumer = SP.newLiteSimpleConsumerBuilder().setClientConfiguration(conf()).setConsumerGroup(group)
            .bindTopic(topic).setAwaitDuration(Duration.ofSeconds(2)).build();
        GrpcCases.close(k, consumer);
        for (String name : names) {
            consumer.subscribeLite(name);
        }
        return consumer;
    }

    LitePushConsumer push(String group, MessageListener listener, String... names) throws Exception {
        LitePushConsumer consumer = SP.newLitePushConsumerBuilder().setClientConfiguration(conf()).setConsumerGroup(group)
            .bindTopic(topic).setMessageListener(listener).build();
        GrpcCases.close(k, consumer);
        for (String name : names) {
            consumer.subscribeLite(name);
        }
        return consumer;
    }

    static List<String> words(String words) {
        return List.of(words.split(" "));
    }

    /** Groups words by their lite topic, and keeps the order within each. */
    static String byName(List<String> words) {
        return String.join(" ", words.stream().sorted((a, b) -> a.charAt(0) - b.charAt(0)).toList());
    }

    /** Receives exactly these messages, and leaves them unacknowledged. */
    static List<MessageView> receive(LiteSimpleConsumer consumer, String expected, Duration invisible) throws Exception {
        return receive(consumer, expected, invisible, false);
    }

    /** Receives and acknowledges exactly these messages. */
    static List<MessageView> consume(LiteSimpleConsumer consumer, String expected) throws Exception {
        return receive(consumer, expected, LONG, true);
    }

    private static List<MessageView> receive(LiteSimpleConsumer consumer, String expected, Duration invisible, boolean acknowledges)
        throws Exception {
        List<MessageView> got = new ArrayList<>();
        long end = System.currentTimeMillis() + Kit.late(45_000);
        while (got.size() < words(expected).size() && System.currentTimeMillis() < end) {
            for (MessageView message : consumer.receive(16, invisible)) {
                got.add(message);
                if (acknowledges) {
                    consumer.ack(message);
                }
            }
        }
        eq(expected, byName(got.stream().map(GrpcCases::text).toList()), "messages");
        return got;
    }

    static void nothing(LiteSimpleConsumer consumer, String why) throws Exception {
        eq(List.of(), consumer.receive(16, LONG).stream().map(GrpcCases::text).toList(), why);
    }
}
