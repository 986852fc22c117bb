package quorate.clients;

import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.consumer.store.ReadOffsetType;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * Sends to light queues, and compares them with their parent topic, which has one queue. The README has the details.
 *
 * <pre>
 * send NS TOPIC ACKED_FILE NAME COUNT
 * check NS TOPIC ACKED_FILE OFFSETS_FILE RETAINED_SINCE_MS
 * </pre>
 */
public final class LightQueues {
    private static final String NAMES = "INNER_MULTI_DISPATCH";
    private static final String OFFSETS = "INNER_MULTI_QUEUE_OFFSET";
    private static final int PAUSE_MS = 50;
    private static final int TIMEOUT_MS = 120_000;

    private LightQueues() {
    }

    public static void main(String[] args) {
        System.setProperty("rocketmq.log.level", "WARN");
        try {
            if (args[0].equals("send")) {
                send(args[1], args[2], Path.of(args[3]), args[4], Long.parseLong(args[5]));
            } else {
                check(args[1], args[2], Path.of(args[3]), Path.of(args[4]), Long.parseLong(args[5]));
            }
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    private static void send(String namesrv, String topic, Path acked, String name, long count) throws Exception {
        Runtime.getRuntime().addShutdownHook(new Thread(() -> Runtime.getRuntime().halt(0)));
        DefaultMQProducer producer = AckedLoad.dress(new DefaultMQProducer("light_queues", AckedLoad.signer()), namesrv);
        producer.setRetryTimesWhenSendFailed(0);
        producer.start();
        long sent = 0;
        for (long attempt = 0; sent < count; attempt++) {
            String key = name + "-" + attempt;
            Message message = new Message(topic, "light", key, AckedLoad.body(key, 128));
            MessageAccessor.putProperty(message, NAMES, "%LMQ%all,%LMQ%" + name + "-" + attempt % 2);
            try {
                if (producer.send(message).getSendStatus() == SendStatus.SEND_OK) {
                    Files.writeString(acked, key + "\n", StandardOpenOption.APPEND);
                    sent++;
                }
            } catch (Exception error) {
                System.err.println(key + ": " + error);
            }
            Thread.sleep(PAUSE_MS);
        }
    }

    private static void check(String namesrv, String topic, Path acked, Path offsetsFile, long retainedSince) throws Exception {
        Set<String> lost = new HashSet<>(Files.readAllLines(acked));
        DefaultMQPullConsumer consumer = AckedLoad.dress(new DefaultMQPullConsumer("light_queues", AckedLoad.signer()), namesrv);
        consumer.start();
        MessageQueue parent = retry(() -> consumer.fetchSubscribeMessageQueues(topic)).iterator().next();
        Map<String, List<MessageExt>> expected = new TreeMap<>();
        for (MessageExt message : read(consumer, parent).values()) {
            lost.remove(message.getKeys());
            String[] names = message.getProperty(NAMES).split(",");
            String[] offsets = message.getProperty(OFFSETS).split(",");
            for (int i = 0; i < names.length; i++) {
                List<MessageExt> queue = expected.computeIfAbsent(names[i], name -> new ArrayList<>());
                require(Long.parseLong(offsets[i]) == queue.size(),
                    message.getKeys() + " has offset " + offsets[i] + " in " + names[i] + ", expected " + queue.size());
                queue.add(message);
            }
        }
        require(lost.isEmpty() && !expected.isEmpty(), topic + " is empty or lacks " + lost);

        Properties committed = new Properties();
        try (InputStream in = Files.newInputStream(offsetsFile)) {
            committed.load(in);
        }
        for (Map.Entry<String, List<MessageExt>> entry : expected.entrySet()) {
            MessageQueue queue = new MessageQueue(entry.getKey(), parent.getBrokerName(), 0);
            compare(consumer, queue, entry.getValue(), retainedSince);
            advanceOffset(consumer, queue, entry.getValue().size(), committed);
        }
        try (OutputStream out = Files.newOutputStream(offsetsFile)) {
            committed.store(out, null);
        }
    }

    /** The queue can be longer than expected, because a sender is running. */
    private static void compare(DefaultMQPullConsumer consumer, MessageQueue queue, List<MessageExt> expected, long retainedSince)
        throws Exception {
        long end = retry(() -> consumer.maxOffset(queue));
        require(end >= expected.size(), queue + " ends at " + end + ", expected " + expected.size());
        Map<Long, MessageExt> found = read(consumer, queue);
        for (int offset = 0; offset < expected.size(); offset++) {
            String key = expected.get(offset).getKeys();
            MessageExt message = found.get((long) offset);
            if (message == null) {
                require(expected.get(offset).getStoreTimestamp() < retainedSince, queue + " lacks " + key + " at " + offset);
            } else {
                require(key.equals(message.getKeys()), queue + " has " + message.getKeys() + " at " + offset + ", expected " + key);
            }
        }
        System.out.println(queue.getTopic() + ": end " + end + ", read " + found.size());
    }

    /** Checks the consumer offset of the previous run, and commits one that is halfway to the end. */
    private static void advanceOffset(DefaultMQPullConsumer consumer, MessageQueue queue, long end, Properties committed) throws Exception {
        long previous = Long.parseLong(committed.getProperty(queue.getTopic(), "0"));
        if (committed.containsKey(queue.getTopic())) {
            long stored = retry(() -> {
                long offset = consumer.getOffsetStore().readOffset(queue, ReadOffsetType.READ_FROM_STORE);
                if (offset == -2) {
                    throw new IllegalStateException("the query for the offset of " + queue + " failed");
                }
                return offset;
            });
            require(stored == previous, queue + " has consumer offset " + stored + ", expected " + previous);
        }
        long next = (previous + end) / 2;
        // The client also commits this copy periodically.
        consumer.updateConsumeOffset(queue, next);
        retry(() -> {
            consumer.getOffsetStore().updateConsumeOffsetToBroker(queue, next, false);
            return null;
        });
        committed.setProperty(queue.getTopic(), Long.toString(next));
    }

    /** Returns the retained messages by their offset. */
    private static Map<Long, MessageExt> read(DefaultMQPullConsumer consumer, MessageQueue queue) throws Exception {
        Map<Long, MessageExt> found = new TreeMap<>();
        long end = retry(() -> consumer.maxOffset(queue));
        long next = 0;
        while (next < end) {
            long from = next;
            PullResult result = retry(() -> {
                PullResult pulled = consumer.pull(queue, "*", from, 256);
                if (pulled.getNextBeginOffset() <= from) {
                    throw new IllegalStateException(queue + " at " + from + ": " + pulled);
                }
                return pulled;
            });
            next = result.getNextBeginOffset();
            if (result.getPullStatus() == PullStatus.FOUND) {
                // A message of a light queue carries its offset in the parent.
                long offset = next - result.getMsgFoundList().size();
                for (MessageExt message : result.getMsgFoundList()) {
                    require(AckedLoad.intact(message.getBody(), message.getKeys()), message.getKeys() + " is corrupt in " + queue);
                    found.put(offset++, message);
                }
            }
        }
        return found;
    }

    /** Repeats a request that fails, as it can after a leadership transfer. */
    private static <T> T retry(Callable<T> request) throws Exception {
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        while (true) {
            try {
                return request.call();
            } catch (Exception error) {
                if (System.currentTimeMillis() > deadline) {
                    throw error;
                }
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    private static void require(boolean condition, String problem) {
        if (!condition) {
            throw new AssertionError(problem);
        }
    }
}
