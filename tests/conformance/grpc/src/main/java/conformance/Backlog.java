package conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/**
 * The Java clients of tests/tier/run, over remoting and gRPC. Arguments: NAMESRV GRPC_ENDPOINT TOPIC BODY_BYTES.
 *
 * <p>Reads commands until the end of its input. "send N" sends the next N numbered messages, and repeats no send. "start" starts the
 * push consumers of the groups "java" and "grpc". "allow N" lets each of them consume N more distinct messages.
 *
 * <p>Prints "sent NUMBER", "failed NUMBER ERROR", "java NUMBER", "grpc NUMBER" and "corrupt NUMBER GROUP".
 */
public final class Backlog {
    private static final int SENDERS = 4;
    private static final int TIMEOUT_MS = 10_000;
    /** With their default buffers, the consumers would fetch much of the backlog before the faults. */
    private static final int PREFETCH = 32;

    private final String topic;
    private final int bodyBytes;
    private final Reader java = new Reader("java");
    private final Reader grpc = new Reader("grpc");

    private final class Reader {
        private final String group;
        private final Semaphore allowed = new Semaphore(0);
        private final Set<Long> seen = ConcurrentHashMap.newKeySet();

        Reader(String group) {
            this.group = group;
        }

        void receive(ByteBuffer body) {
            long number = body.remaining() < Long.BYTES ? -1 : body.getLong(body.position());
            if (!body.equals(ByteBuffer.wrap(body(number)))) {
                System.out.println("corrupt " + number + " " + group);
            } else if (seen.add(number)) {
                allowed.acquireUninterruptibly();
                System.out.println(group + " " + number);
            }
        }
    }

    private Backlog(String topic, int bodyBytes) {
        this.topic = topic;
        this.bodyBytes = bodyBytes;
    }

    public static void main(String[] args) throws Exception {
        new Backlog(args[2], Integer.parseInt(args[3])).run(args[0], args[1]);
        Runtime.getRuntime().halt(0);
    }

    private void run(String namesrv, String endpoint) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("backlog");
        producer.setNamesrvAddr(namesrv);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.setRetryTimesWhenSendFailed(0);
        producer.setCompressMsgBodyOverHowmuch(Integer.MAX_VALUE);
        producer.start();
        ExecutorService senders = Executors.newFixedThreadPool(SENDERS);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        long next = 0;
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "send" -> {
                    for (int left = Integer.parseInt(words[1]); left > 0; left--) {
                        long number = next++;
                        senders.execute(() -> send(producer, number));
                    }
                }
                case "start" -> startConsumers(namesrv, endpoint);
                case "allow" -> {
                    java.allowed.release(Integer.parseInt(words[1]));
                    grpc.allowed.release(Integer.parseInt(words[1]));
                }
                default -> throw new IllegalArgumentException("unknown command: " + line);
            }
        }
    }

    /** Returns the number, followed by random bytes that depend only on it. */
    private byte[] body(long number) {
        byte[] body = new byte[bodyBytes];
        new SplittableRandom(number).nextBytes(body);
        return ByteBuffer.wrap(body).putLong(number).array();
    }

    private void send(DefaultMQProducer producer, long number) {
        try {
            SendStatus status = producer.send(new Message(topic, body(number))).getSendStatus();
            System.out.println(status == SendStatus.SEND_OK ? "sent " + number : "failed " + number + " " + status);
        } catch (Exception error) {
            System.out.println(("failed " + number + " " + error + ", caused by " + error.getCause()).replace('\n', ' '));
        }
    }

    private void startConsumers(String namesrv, String endpoint) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(java.group);
        consumer.setNamesrvAddr(namesrv);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPullThresholdForQueue(PREFETCH);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> java.receive(ByteBuffer.wrap(message.getBody())));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        ClientServiceProvider.loadService().newPushConsumerBuilder()
            .setClientConfiguration(ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false).build())
            .setConsumerGroup(grpc.group).setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMaxCacheMessageCount(4 * PREFETCH)
            .setMessageListener(message -> {
                grpc.receive(message.getBody());
                return ConsumeResult.SUCCESS;
            }).build();
    }
}
