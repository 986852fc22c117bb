package conformance;

import static conformance.GrpcCases.msg;
import static conformance.GrpcCases.text;
import static conformance.Kit.between;
import static conformance.Kit.check;
import static conformance.Kit.eq;
import static conformance.Kit.until;
import static conformance.Parent.LONG;
import static conformance.Parent.byName;
import static conformance.Parent.consume;
import static conformance.Parent.nothing;
import static conformance.Parent.receive;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.ConsumeResultSuspend;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.LiteSimpleConsumer;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.consumer.OffsetOption;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** Lite topics, with the lite simple and push consumers of the gRPC SDK. */
final class LiteCases {
    private static final String EXCLUSIVE = "lite.sub.model=Exclusive";
    /** The shortest invisible time that a receive may have. */
    private static final Duration SHORT = Duration.ofSeconds(10);
    /** The status that Apache RocketMQ's proxy returns for most of the broker's rejections. */
    private static final int ANY_REJECTION = 50001;

    private LiteCases() {
    }

    static void addTo(Suite s) {
        add(s, "send.fields", LiteCases::fields);
        add(s, "send.rejected", LiteCases::rejectedSends);
        add(s, "send.remoting", LiteCases::remotingProducer);
        add(s, "subscribe.names", LiteCases::subscriptions);
        add(s, "subscribe.rejected", LiteCases::rejectedSubscriptions);
        add(s, "subscribe.rewind", LiteCases::rewindAtUnsubscription);
        add(s, "simple.blocks", LiteCases::blocks);
        add(s, "simple.suspend", LiteCases::suspendSimple);
        add(s, "shared", LiteCases::shared);
        add(s, "exclusive.evict", k -> exclusive(k, "a2", EXCLUSIVE));
        add(s, "exclusive.rewind", k -> exclusive(k, "a0 a1 a2", EXCLUSIVE, "lite.sub.reset.offset.exclusive=true"));
        add(s, "wildcard", LiteCases::wildcard);
        add(s, "offset.new-group", LiteCases::offsetsOfNewGroup);
        add(s, "offset.committed", LiteCases::offsetsAfterCommit);
        add(s, "offset.unblocks", LiteCases::offsetUnblocks);
        add(s, "push.order", LiteCases::pushOrder);
        add(s, "push.suspend", LiteCases::suspendPush);
        add(s, "push.retry", LiteCases::pushRetry);
        add(s, "push.dead-letter", k -> pushDeadLetter(k, true));
        add(s, "quota.client", LiteCases::clientQuota);
        addSlow(s, "subscribe.wrong-group", LiteCases::wrongGroup);
        addSlow(s, "simple.redelivery", LiteCases::redelivery);
        addSlow(s, "simple.dead-letter", LiteCases::simpleDeadLetter);
        addSlow(s, "exclusive.in-flight", LiteCases::evictionInFlight);
        addSlow(s, "push.concurrent", k -> pushDeadLetter(k, false));
        addSlow(s, "push.renewal", LiteCases::renewal);
        addSlow(s, "push.successor", LiteCases::successor);
        addSlow(s, "expiration", LiteCases::expiration);
        s.optionalAlone("lite-slow", "grpc.lite.quota.subscriptions", 120, LiteCases::subscriptionQuota);
        s.optionalAlone("lite-slow", "grpc.lite.quota.topics", 120, LiteCases::topicQuota);
    }

    private static void add(Suite s, String id, Case.Body body) {
        s.optional("lite", "grpc.lite." + id, 120, body);
    }

    private static void addSlow(Suite s, String id, Case.Body body) {
        s.optional("lite-slow", "grpc.lite." + id, 240, body);
    }

    /** A listener that records each delivery as {@code WORD/ATTEMPT}. */
    private static final class Deliveries implements MessageListener {
        final List<String> seen = new CopyOnWriteArrayList<>();
        private final Function<MessageView, ConsumeResult> result;

        Deliveries() {
            this(message -> ConsumeResult.SUCCESS);
        }

        Deliveries(Function<MessageView, ConsumeResult> result) {
            this.result = result;
        }

        @Override
        public ConsumeResult consume(MessageView message) {
            seen.add(text(message) + "/" + message.getDeliveryAttempt());
            return result.apply(message);
        }

        void await(String expected) throws Exception {
            until(60_000, "the deliveries " + expected, () -> seen.size() >= Parent.words(expected).size());
            eq(expected, byName(List.copyOf(seen)), "deliveries");
        }
    }

    /** The action must fail with one of these gRPC status codes, which the SDK gives only in the text of its exception. */
    private static void rejected(String what, Kit.Action action, Integer... allowed) {
        List<Integer> codes = List.of(allowed);
        try {
            action.run();
        } catch (Exception e) {
            for (Throwable cause = e; cause != null; cause = cause.getCause()) {
                String text = String.valueOf(cause.getMessage());
                if (codes.stream().anyMatch(code -> text.contains("response-code=" + code))) {
                    return;
                }
            }
            throw new Case.Wrong(what + ": expected status " + codes + ", got " + Kit.describe(e));
        }
        throw new Case.Wrong(what + ": succeeded, expected status " + codes);
    }

    private static List<Integer> attempts(List<MessageView> messages) {
        return messages.stream().map(MessageView::getDeliveryAttempt).toList();
    }

    private static void fields(Kit k) throws Exception {
        Parent p = new Parent(k);
        String name = "Az09_-" + "n".repeat(58);
        var receipt = p.producer.send(msg(p.topic, "x").setLiteTopic(name).setTag("Tg").setKeys("k1").addProperty("u", "v").build());
        MessageView m = consume(p.simple(p.group(), name), "x").get(0);
        eq(p.topic, m.getTopic(), "topic");
        eq(name, m.getLiteTopic().orElse(null), "lite topic");
        eq(receipt.getMessageId().toString(), m.getMessageId().toString(), "message id");
        eq("Tg", m.getTag().orElse(null), "tag");
        eq(List.of("k1"), List.copyOf(m.getKeys()), "keys");
        eq("v", m.getProperties().get("u"), "property");
        eq(1, m.getDeliveryAttempt(), "delivery attempt");

        p.send("a0 a1 b0 a2 b1 c0");
        List<String> stored = new ArrayList<>();
        for (MessageExt record : k.readTopic(k.pull(), p.topic, 7)) {
            if (!Kit.text(record).equals("x")) {
                stored.add(Kit.text(record) + "@" + record.getQueueId());
            }
        }
        // The queue is Guava's consistent hash of the name's hash code.
        List<String> expected = Parent.words("a0 a1 a2 b0 b1 c0").stream()
            .map(word -> word + "@" + com.google.common.hash.Hashing.consistentHash(word.substring(0, 1).hashCode(), 4)).toList();
        eq(String.join(" ", expected), byName(stored), "messages and their queues in the parent");
    }

    private static void rejectedSends(Kit k) throws Exception {
        Parent p = new Parent(k);
        for (String name : List.of("a.b", "a$b", "a,b", "n".repeat(65))) {
            rejected("the name " + name, () -> p.producer.send(msg(p.topic, "x").setLiteTopic(name).build()), 40020);
        }
        String normal = GrpcCases.topic(k, "NORMAL");
        for (var message : List.of(msg(p.topic, "no name").build(), msg(normal, "no parent").setLiteTopic("a").build())) {
            try {
                p.producer.send(message);
                throw new Case.Wrong(message.getTopic() + " accepted a message of another type");
            } catch (IllegalArgumentException e) {
                check(e.getMessage().contains("message type"), Kit.describe(e));
            }
        }
        eq(0, k.sumMax(p.topic), "stored messages");
    }

    private static void remotingProducer(Kit k) throws Exception {
        Parent p = new Parent(k);
        var producer = k.producer();
        for (String word : Parent.words("a0 b0 a1")) {
            Message message = Kit.msg(p.topic, null, word);
            MessageAccessor.putProperty(message, MessageConst.PROPERTY_LITE_TOPIC, word.substring(0, 1));
            k.ok(producer.send(message));
        }
        consume(p.simple(p.group(), "a"), "a0 a1");
    }

    private static void subscriptions(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 c0");
        LiteSimpleConsumer c = p.simple(p.group(), "a", "b");
        p.send("b0 a1 c1 b1");
        consume(c, "a0 a1 b0 b1");
        // This also drains the names that Apache RocketMQ has queued for the client, which an unsubscription does not remove.
        nothing(c, "messages of other names");
        c.unsubscribeLite("a");
        p.send("a2 b2");
        consume(c, "b2");
        c.subscribeLite("a");
        consume(c, "a2");
        consume(p.simple(p.group(), "a", "c"), "a0 a1 a2 c0 c1");
    }

    private static void rejectedSubscriptions(Kit k) throws Exception {
        Parent p = new Parent(k);
        LiteSimpleConsumer c = p.simple(p.group());
        rejected("an invalid name", () -> c.subscribeLite("a.b"), 40020);
        eq(Set.of(), c.getLiteTopicSet(), "subscriptions");
        LiteSimpleConsumer disabled = p.simple(p.group(config -> config.setConsumeEnable(false)));
        rejected("a group that may not consume", () -> disabled.subscribeLite("a"), 40300, ANY_REJECTION);
    }

    private static void wrongGroup(Kit k) throws Exception {
        Parent p = new Parent(k);
        Parent other = new Parent(k);
        String bound = p.group();
        String unbound = k.group();
        Map<String, Kit.Action> starts = Map.of("a lite consumer in an unbound group", () -> p.simple(unbound),
            "an ordinary consumer in a bound group", () -> GrpcCases.simple(k, bound, p.topic),
            "a consumer of another parent than its group's", () -> other.simple(bound));
        for (var start : starts.entrySet()) {
            try {
                start.getValue().run();
                throw new Case.Wrong(start.getKey() + " started");
            } catch (IllegalStateException e) {
                // The SDK only logs the status.
                check(e.getMessage().contains("the service has FAILED"), Kit.describe(e));
            }
        }
        p.send("a0");
        consume(p.simple(bound, "a"), "a0");
    }

    private static void rewindAtUnsubscription(Kit k) throws Exception {
        Parent p = new Parent(k);
        LiteSimpleConsumer c = p.simple(p.group("lite.sub.reset.offset.unsubscribe=true"), "a");
        p.send("a0 a1");
        consume(c, "a0 a1");
        c.unsubscribeLite("a");
        c.subscribeLite("a");
        consume(c, "a0 a1");
    }

    private static void blocks(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1");
        LiteSimpleConsumer c = p.simple(p.group(), "a", "b");
        List<MessageView> held = receive(c, "a0 a1", LONG);
        p.send("a2 b0");
        consume(c, "b0");
        c.ack(held.get(1));
        nothing(c, "messages behind an unacknowledged one");
        c.ack(held.get(0));
        consume(c, "a2");
    }

    private static void redelivery(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1 a2");
        LiteSimpleConsumer c = p.simple(p.group(), "a");
        long start = System.currentTimeMillis();
        List<MessageView> first = receive(c, "a0 a1 a2", SHORT);
        c.ack(first.get(0));
        List<MessageView> second = receive(c, "a1 a2", LONG);
        between(SHORT.toMillis() - 100, Kit.late(45_000), System.currentTimeMillis() - start, "ms until the redelivery");
        eq(List.of(2, 2), attempts(second), "delivery attempts");

        p.send("a3");
        rejected("an expired handle", () -> c.ack(first.get(1)), 40013);
        c.ack(second.get(1));
        nothing(c, "messages after an acknowledgement with the handle of an older delivery");
        c.ack(second.get(0));
        consume(c, "a3");
    }

    /** The SDK marks each change of the invisible time as a suspension, which covers the whole batch. */
    private static void suspendSimple(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1");
        LiteSimpleConsumer c = p.simple(p.group(), "a");
        List<MessageView> held = receive(c, "a0 a1", LONG);
        long start = System.currentTimeMillis();
        c.changeInvisibleDuration(held.get(0), Duration.ofSeconds(2));
        consume(c, "a0 a1");
        between(1900, Kit.late(30_000), System.currentTimeMillis() - start, "ms until the redelivery");
    }

    private static void simpleDeadLetter(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0");
        String group = p.group(config -> config.setRetryMaxTimes(1));
        LiteSimpleConsumer c = p.simple(group, "a");
        eq(List.of(1), attempts(receive(c, "a0", SHORT)), "delivery attempts");
        eq(List.of(2), attempts(receive(c, "a0", SHORT)), "delivery attempts");
        until(45_000, "a dead letter", () -> {
            for (MessageView message : c.receive(16, LONG)) {
                // Apache RocketMQ appends the dead letter to its lite topic again.
                eq(1, message.getDeliveryAttempt(), "delivery attempt after the last one");
            }
            return k.hasRoute(MixAll.getDLQTopic(group));
        });
        deadLetter(k, group, "a0");
    }

    private static void deadLetter(Kit k, String group, String word) throws Exception {
        String topic = MixAll.getDLQTopic(group);
        until(30_000, "the route of " + topic, () -> k.hasRoute(topic));
        MessageExt letter = k.readTopic(k.pull(), topic, 1).get(0);
        eq(word, Kit.text(letter), "dead letter");
        eq(word.substring(0, 1), letter.getProperty(MessageConst.PROPERTY_LITE_TOPIC), "its lite topic");
    }

    private static void shared(Kit k) throws Exception {
        Parent p = new Parent(k);
        String group = p.group();
        LiteSimpleConsumer first = p.simple(group, "a");
        p.send("a0");
        MessageView held = receive(first, "a0", LONG).get(0);
        LiteSimpleConsumer second = p.simple(group, "a");
        p.send("a1");
        nothing(second, "messages behind another member's");
        first.ack(held);
        // Apache RocketMQ assigns each batch to a random subscriber, so both must receive.
        List<String> got = new ArrayList<>();
        until(45_000, "the next message", () -> {
            for (LiteSimpleConsumer member : List.of(second, first)) {
                for (MessageView message : member.receive(16, LONG)) {
                    got.add(text(message));
                    member.ack(message);
                }
            }
            return !got.isEmpty();
        });
        eq(List.of("a1"), got, "messages of both members");
        eq(Set.of("a"), first.getLiteTopicSet(), "subscriptions of the first member");
        first.close();
        p.send("a2");
        consume(second, "a2");
    }

    private static void exclusive(Kit k, String expected, String... attributes) throws Exception {
        Parent p = new Parent(k);
        String group = p.group(attributes);
        LiteSimpleConsumer first = p.simple(group, "a", "b");
        p.send("a0 a1");
        consume(first, "a0 a1");
        LiteSimpleConsumer second = p.simple(group, "a");
        // A lost notification is repeated at the client's next renewal, after 30 s.
        until(45_000, "the eviction", () -> first.getLiteTopicSet().equals(Set.of("b")));
        p.send("a2 b0");
        consume(first, "b0");
        nothing(first, "messages of the lost name");
        consume(second, expected);
        first.subscribeLite("a");
        until(45_000, "the second eviction", () -> second.getLiteTopicSet().isEmpty());
    }

    /** The new subscriber continues at the first unacknowledged message, once that is visible again. */
    private static void evictionInFlight(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1");
        String group = p.group(EXCLUSIVE);
        LiteSimpleConsumer first = p.simple(group, "a");
        long start = System.currentTimeMillis();
        first.ack(receive(first, "a0 a1", SHORT).get(0));
        consume(p.simple(group, "a"), "a1");
        between(SHORT.toMillis() - 100, Kit.late(60_000), System.currentTimeMillis() - start, "ms until the redelivery");
    }

    private static void wildcard(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0");
        LiteSimpleConsumer simple = p.simple(p.group("lite.sub.wildcard=true"));
        Deliveries pushed = new Deliveries();
        p.push(p.group("lite.sub.wildcard=true"), pushed);
        p.send("b0 a1 c0 b1");
        consume(simple, "a0 a1 b0 b1 c0");
        pushed.await("a0/1 a1/1 b0/1 b1/1 c0/1");
        rejected("a name in a wildcard group", () -> simple.subscribeLite("a"), 40000, ANY_REJECTION);
    }

    /** Each lite topic gets one option. */
    private static final Map<String, OffsetOption> OPTIONS = Map.of("a", OffsetOption.LAST_OFFSET, "b", OffsetOption.MIN_OFFSET,
        "c", OffsetOption.MAX_OFFSET, "d", OffsetOption.ofOffset(1), "e", OffsetOption.ofTailN(1),
        "f", OffsetOption.ofTimestamp(Long.MAX_VALUE));

    private static String ofEachOption(int from, int to) {
        return byName(IntStream.range(from, to).boxed().flatMap(i -> OPTIONS.keySet().stream().map(name -> name + i)).toList());
    }

    private static void offsetsOfNewGroup(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send(ofEachOption(0, 2));
        LiteSimpleConsumer c = p.simple(p.group());
        for (var option : OPTIONS.entrySet()) {
            c.subscribeLite(option.getKey(), option.getValue());
        }
        p.send("c2");
        consume(c, "a0 a1 b0 b1 c2 d1 e0 e1 f0 f1");
    }

    private static void offsetsAfterCommit(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send(ofEachOption(0, 3));
        LiteSimpleConsumer c = p.simple(p.group(), OPTIONS.keySet().toArray(String[]::new));
        consume(c, ofEachOption(0, 3));
        for (String name : OPTIONS.keySet()) {
            c.unsubscribeLite(name);
        }
        p.send(ofEachOption(3, 4));
        for (var option : OPTIONS.entrySet()) {
            c.subscribeLite(option.getKey(), option.getValue());
        }
        p.send("c4");
        consume(c, "a3 b0 b1 b2 b3 c4 d1 d2 d3 e2 e3 f3");
    }

    private static void offsetUnblocks(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1");
        String group = p.group();
        LiteSimpleConsumer c = p.simple(group, "a");
        receive(c, "a0 a1", LONG);
        c.unsubscribeLite("a");
        c.subscribeLite("a", OffsetOption.ofOffset(1));
        eq(List.of(1), attempts(consume(c, "a1")), "delivery attempts");
    }

    private static void pushOrder(Kit k) throws Exception {
        Parent p = new Parent(k);
        Deliveries pushed = new Deliveries();
        p.push(p.group(), pushed, "a", "b");
        List<String> words = IntStream.range(0, 120).mapToObj(i -> "abc".charAt(i % 3) + "" + i / 3).toList();
        p.send(String.join(" ", words));
        pushed.await(byName(words.stream().filter(word -> !word.startsWith("c")).map(word -> word + "/1").toList()));
    }

    private static void suspendPush(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1 a2 b0");
        List<Long> times = new CopyOnWriteArrayList<>();
        Deliveries pushed = new Deliveries(message -> {
            if (!text(message).equals("a1")) {
                return ConsumeResult.SUCCESS;
            }
            times.add(System.currentTimeMillis());
            return times.size() < 4 ? ConsumeResultSuspend.of(Duration.ofSeconds(1)) : ConsumeResult.SUCCESS;
        });
        // Three suspensions would exhaust the retries if they counted. Apache RocketMQ counts the first one.
        p.push(p.group(config -> config.setRetryMaxTimes(1)), pushed, "a", "b");
        until(60_000, "7 deliveries", () -> pushed.seen.size() >= 7);
        eq("a0 a1 a1 a1 a1 a2 b0", byName(List.copyOf(pushed.seen)).replaceAll("/[12]", ""), "deliveries");
        between(2900, Kit.late(45_000), times.get(3) - times.get(0), "ms of three suspensions");
    }

    private static void pushRetry(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0 a1 b0");
        Deliveries pushed = new Deliveries(
            message -> text(message).equals("a0") && message.getDeliveryAttempt() < 3 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS);
        p.push(p.group(), pushed, "a", "b");
        pushed.await("a0/1 a0/2 a0/3 a1/1 b0/1");
    }

    /** A group that is not ordered still gets its next batch only after the last one. */
    private static void pushDeadLetter(Kit k, boolean isOrdered) throws Exception {
        Parent p = new Parent(k);
        String group = p.group(config -> {
            config.setRetryMaxTimes(2);
            config.setConsumeMessageOrderly(isOrdered);
        });
        // Apache RocketMQ appends the dead letter to its lite topic again. That copy succeeds.
        AtomicInteger failures = new AtomicInteger();
        Deliveries pushed = new Deliveries(
            message -> text(message).equals("a0") && failures.incrementAndGet() <= 3 ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS);
        p.push(group, pushed, "a");
        p.send("a0");
        until(45_000, "the first delivery", () -> !pushed.seen.isEmpty());
        p.send("a1");
        until(45_000, "the next message", () -> pushed.seen.contains("a1/1"));
        eq(List.of("a0/1", "a0/2", "a0/3"), List.copyOf(pushed.seen).subList(0, 3), "the first deliveries");
        deadLetter(k, group, "a0");
    }

    /** The server renews the invisible time, of 60 s, while a listener works. */
    private static void renewal(Kit k) throws Exception {
        Parent p = new Parent(k);
        CompletableFuture<ConsumeResult> result = new CompletableFuture<>();
        Deliveries pushed = new Deliveries(message -> result.join());
        p.push(p.group(), pushed, "a");
        k.onClose(() -> result.complete(ConsumeResult.SUCCESS));
        p.send("a0");
        pushed.await("a0/1");
        p.send("a1");
        Thread.sleep(75_000);
        pushed.await("a0/1");
        result.complete(ConsumeResult.SUCCESS);
        pushed.await("a0/1 a1/1");
    }

    private static void successor(Kit k) throws Exception {
        Parent p = new Parent(k);
        String group = p.group();
        Deliveries pushed = new Deliveries();
        LitePushConsumer first = p.push(group, pushed, "a");
        p.send("a0 a1");
        pushed.await("a0/1 a1/1");
        first.close();
        p.send("a2");
        p.push(group, pushed, "a");
        pushed.await("a0/1 a1/1 a2/1");
    }

    private static void expiration(Kit k) throws Exception {
        for (String key : List.of("minLiteTTl", "liteTtlCheckInterval")) {
            check(Long.parseLong(k.brokerConfig().getProperty(key)) <= 2000, "start the brokers with " + key + "=2000");
        }
        Parent p = new Parent(k, "lite.topic.expiration=1");
        Parent permanent = new Parent(k);
        permanent.send("a0");
        LiteSimpleConsumer subscriber = p.simple(p.group(), "a");
        p.send("a0 a1");
        consume(subscriber, "a0 a1");
        List<String> active = new ArrayList<>();
        for (long end = System.currentTimeMillis() + 60_000 + Kit.late(10_000); System.currentTimeMillis() < end; Thread.sleep(5000)) {
            active.add("b" + active.size());
            p.send(active.get(active.size() - 1));
        }
        p.send("a2");
        consume(p.simple(p.group(), "a", "b"), "a2 " + String.join(" ", active));
        consume(subscriber, "a2");
        consume(permanent.simple(permanent.group(), "a"), "a0");
    }

    private static void clientQuota(Kit k) throws Exception {
        Parent p = new Parent(k);
        LiteSimpleConsumer c = p.simple(p.group("lite.sub.client.quota=2"), "a", "b");
        rejected("a third name", () -> c.subscribeLite("c"), 42902);
        c.unsubscribeLite("a");
        c.subscribeLite("c");
        p.send("a0 b0 c0");
        consume(c, "b0 c0");
    }

    /** Runs an action while the brokers have another value of a setting. */
    private static void with(Kit k, String key, String value, Kit.Action action) throws Exception {
        String before = k.brokerConfig().getProperty(key);
        Kit.idempotent(() -> k.wish(key, value));
        try {
            action.run();
        } finally {
            Kit.idempotent(() -> k.wish(key, before));
        }
    }

    private static void subscriptionQuota(Kit k) throws Exception {
        Parent p = new Parent(k);
        LiteSimpleConsumer c = p.simple(p.group(), "a");
        with(k, "maxLiteSubscriptionCount", "1", () -> {
            rejected("a second subscription", () -> c.subscribeLite("b"), 42902);
            p.send("a0 b0");
            consume(c, "a0");
        });
        c.subscribeLite("b");
        consume(c, "b0");
    }

    private static void topicQuota(Kit k) throws Exception {
        Parent p = new Parent(k);
        p.send("a0");
        with(k, "maxLmqConsumeQueueNum", "1", () -> with(k, "enableLmqQuota", "true", () -> {
            rejected("a second lite topic", () -> p.send("b0"), 42901);
            p.send("a1");
        }));
        p.send("b1");
        consume(p.simple(p.group(), "a", "b"), "a0 a1 b1");
    }
}
