import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/** The stock Java client, 5.x or 4.9, on its default settings. clients.py describes the arguments and the output. */
public final class Worker {
    private static String namesrv;
    private static String name;
    private static long intervalMs;
    private static volatile boolean stopping;

    private interface Sender {
        SendResult send(Message message, long sequence) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        // The client's threads would keep the process alive after a role has failed to start.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        namesrv = args[0];
        name = args[1];
        intervalMs = Long.parseLong(args[2]);
        for (String role : args[3].split(",")) {
            switch (role) {
                case "ordered": ordered(); break;
                case "transactional": transactional(); break;
                default: consume(role);
            }
        }
        while (System.in.read() >= 0) {
            stopping = true;
        }
        Runtime.getRuntime().halt(0);
    }

    private static RPCHook signer() {
        String user = System.getenv("ROCKETMQ_ACCESS_KEY");
        return user == null ? null : new AclClientRPCHook(new SessionCredentials(user, System.getenv("ROCKETMQ_SECRET_KEY")));
    }

    private static void report(String role, String event, long sequence) {
        System.out.println(System.currentTimeMillis() + " " + role + " " + event + " " + sequence);
    }

    private static long sequenceOf(Message message) {
        return Long.parseLong(new String(message.getBody(), StandardCharsets.UTF_8));
    }

    private static void produce(String role, Sender sender) {
        new Thread(() -> {
            long sequence = 0;
            for (; !stopping; sequence++) {
                Message message = new Message(name + "-" + role, Long.toString(sequence).getBytes(StandardCharsets.UTF_8));
                try {
                    report(role, sender.send(message, sequence).getSendStatus() == SendStatus.SEND_OK ? "ok" : "failed", sequence);
                } catch (Exception e) {
                    report(role, "failed", sequence);
                    System.err.println(role + " " + sequence + ": " + e);
                }
                try {
                    Thread.sleep(intervalMs);
                } catch (InterruptedException e) {
                    return;
                }
            }
            report(role, "stopped", sequence);
        }).start();
    }

    private static void ordered() throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(name + "-ordered", signer());
        producer.setNamesrvAddr(namesrv);
        producer.start();
        produce("ordered", (message, sequence) -> producer.send(message, (queues, unused, key) -> queues.get(0), sequence));
    }

    private static void transactional() throws Exception {
        Set<Long> committed = ConcurrentHashMap.newKeySet();
        AtomicLong finished = new AtomicLong(-1);
        TransactionMQProducer producer = new TransactionMQProducer(name + "-transactional", signer());
        producer.setNamesrvAddr(namesrv);
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                committed.add(sequenceOf(message));
                return LocalTransactionState.COMMIT_MESSAGE;
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                long sequence = sequenceOf(message);
                if (sequence > finished.get()) {
                    return LocalTransactionState.UNKNOW;
                }
                return committed.contains(sequence) ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
            }
        });
        producer.start();
        produce("transactional", (message, sequence) -> {
            try {
                return producer.sendMessageInTransaction(message, null);
            } finally {
                finished.set(sequence);
            }
        });
    }

    private static void received(String role, List<MessageExt> messages) {
        messages.forEach(message -> report(role, "ok", sequenceOf(message)));
    }

    private static void consume(String role) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(name + "-" + role, signer(), new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(namesrv);
        consumer.subscribe(role.equals("idle") || role.equals("broadcast") ? "driver-waker" : name + "-ordered", "*");
        if (role.equals("broadcast")) {
            // The enum is in another package in 4.9.
            consumer.setMessageModel(Enum.valueOf(consumer.getMessageModel().getDeclaringClass(), "BROADCASTING"));
        }
        if (role.equals("pop")) {
            // The 4.9 client has no such method.
            DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        }
        if (role.equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                received(role, messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                received(role, messages);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }
}
