import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * The stock Java client, 5.x or 4.9, with its default timeouts and retries. Each kind of message has a topic of that name.
 *
 * <p>The arguments are the name server and, optionally, a user and a password. load.py sends the commands and parses the events.
 */
public final class MixedLoad {
    private static final int KEYS = 4;
    private static final int BATCH = 3;
    /** How long timers, delayed messages and open transactions stay pending. */
    private static final long PENDING_MS = 10_000;
    private static final int DELAY_LEVEL_OF_10_S = 3;
    private static final long DELAYED_INTERVAL_MS = Long.getLong("delayedIntervalMs");
    /** How long a client works before a commit or a send-back, so that some of them name a position of the other broker. */
    private static final long WORK_MS = 2_000;

    private static final Set<String> executed = ConcurrentHashMap.newKeySet();
    private static final Set<String> rejected = ConcurrentHashMap.newKeySet();
    private static final Map<String, DefaultMQPushConsumer> consumers = new HashMap<>();
    private static String namesrv;
    private static RPCHook credentials;
    private static TransactionMQProducer producer;
    private static volatile boolean stopping;

    public static void main(String[] args) throws Exception {
        // The client's threads would keep the process alive after a command has failed.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        namesrv = args[0];
        credentials = args.length > 1 ? new AclClientRPCHook(new SessionCredentials(args[1], args[2])) : null;
        producer = new TransactionMQProducer("producers", credentials);
        producer.setNamesrvAddr(namesrv);
        producer.setTransactionListener(new Transactions());
        producer.start();
        awaitRoute();
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = commands.readLine()) != null;) {
            List<String> words = List.of(line.split(" "));
            switch (words.get(0)) {
                case "produce": new Thread(new Sender(words.get(1))).start(); break;
                case "consume": consume(words.get(1), words.subList(2, words.size())); break;
                case "leave": consumers.remove(words.get(1)).shutdown(); break;
                case "stop": stopping = true; break;
                default: throw new IllegalArgumentException("unknown command: " + line);
            }
        }
        Runtime.getRuntime().halt(0);
    }

    /** On a busy machine, the first request of a JVM can time out while it loads classes. A consumer would then fail to start. */
    private static void awaitRoute() {
        while (true) {
            try {
                producer.fetchPublishMessageQueues("plain");
                return;
            } catch (MQClientException e) {
                System.err.println("waiting for the name server: " + e.getCause());
                sleep(200);
            }
        }
    }

    private static void report(String event, String group, String kind, long sequence, long sinceMs, String place) {
        long now = System.currentTimeMillis();
        System.out.println(now + " " + event + " " + group + " " + kind + " " + sequence + " " + (now - sinceMs) + " " + place);
    }

    private static void sleep(long millis) {
        try {
            Thread.sleep(millis);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private record Body(String kind, long sequence, long createdMs) {
        static Body of(Message message) {
            String[] words = new String(message.getBody(), StandardCharsets.UTF_8).split(" ");
            return new Body(words[0], Long.parseLong(words[1]), Long.parseLong(words[2]));
        }

        String id() {
            return kind + " " + sequence;
        }

        Message message() {
            return new Message(kind, (id() + " " + createdMs).getBytes(StandardCharsets.UTF_8));
        }
    }

    /** Sends one kind of message synchronously, and never repeats a send. */
    private static final class Sender implements Runnable {
        private final String kind;
        private long sequence;
        /** The start of the first send since the last acknowledgement, or 0. */
        private long waitingSinceMs;

        Sender(String kind) {
            this.kind = kind;
        }

        @Override
        public void run() {
            int count = kind.equals("batch") ? BATCH : 1;
            for (; !stopping; sequence += count) {
                long now = System.currentTimeMillis();
                waitingSinceMs = waitingSinceMs == 0 ? now : waitingSinceMs;
                List<Message> messages = new ArrayList<>();
                for (int i = 0; i < count; i++) {
                    messages.add(new Body(kind, sequence + i, now).message());
                }
                try {
                    SendResult result = send(messages);
                    if (result.getSendStatus() != SendStatus.SEND_OK) {
                        throw new IllegalStateException(result.getSendStatus().name());
                    }
                    // A transaction reports its acknowledgement before its local work.
                    for (int i = 0; i < count && !kind.startsWith("tx-"); i++) {
                        acknowledged(i, result.getMessageQueue().getQueueId() + ":" + (result.getQueueOffset() + i));
                    }
                    waitingSinceMs = 0;
                } catch (Exception e) {
                    report("failed", "-", kind, sequence, waitingSinceMs, "-");
                    System.err.println(System.currentTimeMillis() + " " + kind + " " + sequence + ": " + e + "; cause: " + e.getCause());
                }
                sleep(kind.equals("ordered") ? 150 : kind.equals("delayed") ? DELAYED_INTERVAL_MS : 1000);
            }
            report("stopped", "-", kind, sequence, System.currentTimeMillis(), "-");
        }

        void acknowledged(int index, String place) {
            report("acknowledged", "-", kind, sequence + index, waitingSinceMs, place);
        }

        private SendResult send(List<Message> messages) throws Exception {
            Message message = messages.get(0);
            switch (kind) {
                case "batch":
                    return producer.send(messages);
                case "ordered":
                    return producer.send(message, (queues, unused, key) -> queues.get((int) (sequence % KEYS) % queues.size()), null);
                case "timer":
                    // The 4.9 client has no setDeliverTimeMs.
                    MessageAccessor.putProperty(message, "TIMER_DELIVER_MS", Long.toString(System.currentTimeMillis() + PENDING_MS));
                    return producer.send(message);
                case "delayed":
                    message.setDelayTimeLevel(DELAY_LEVEL_OF_10_S);
                    return producer.send(message);
                default:
                    return kind.startsWith("tx-") ? producer.sendMessageInTransaction(message, this) : producer.send(message);
            }
        }
    }

    private static final class Transactions implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object sender) {
            Body body = Body.of(message);
            ((Sender) sender).acknowledged(0, "-");
            if (body.kind().equals("tx-slow")) {
                sleep(WORK_MS);
            }
            executed.add(body.id());
            return body.kind().equals("tx-open") ? LocalTransactionState.UNKNOW : outcome(body);
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            Body body = Body.of(message);
            report("checked", "-", body.kind(), body.sequence(), body.createdMs(), "-");
            return System.currentTimeMillis() - body.createdMs() < PENDING_MS ? LocalTransactionState.UNKNOW : outcome(body);
        }

        private static LocalTransactionState outcome(Body body) {
            boolean commits = executed.contains(body.id()) && !body.kind().equals("tx-rollback");
            return commits ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
        }
    }

    /** Returns whether the message was consumed. The first delivery of a message of a retried kind fails. */
    private static boolean process(String group, MessageExt message) {
        Body body = Body.of(message);
        if (body.kind().endsWith("retried") && rejected.add(body.id())) {
            sleep(WORK_MS);
            return false;
        }
        report("received", group, body.kind(), body.sequence(), body.createdMs(), message.getQueueId() + ":" + message.getQueueOffset());
        return true;
    }

    private static void consume(String group, List<String> topics) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, credentials, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(namesrv);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        for (String topic : topics) {
            consumer.subscribe(topic, "*");
        }
        if (group.equals("pop")) {
            // The 4.9 client has no such method.
            DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        }
        // By default, a listener receives one message at a time.
        if (group.equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                process(group, messages.get(0)) ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                process(group, messages.get(0)) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.start();
        consumers.put(group, consumer);
    }
}
