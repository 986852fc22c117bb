package conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/**
 * The Java clients of tests/scaling/run and tests/upgrade/run, over remoting and gRPC.
 * Arguments: NAMESRV GRPC_ENDPOINT USER PASSWORD STOP_FILE.
 *
 * <p>Prints "sent ID", "failed ID ERROR" and "received GROUP ID". Each producer prints "stopped NAME" once STOP_FILE exists. The
 * producers repeat no send, so that every error shows.
 */
public final class Load {
    private static final String TOPIC = "Orders";
    private static final int TIMEOUT_MS = 10_000;
    private static final int PAUSE_MS = 200;

    private interface Sender {
        void send(byte[] body, long sequence) throws Exception;
    }

    private Load() {
    }

    public static void main(String[] args) throws Exception {
        RPCHook hook = Compat.aclHook(args[2], args[3]);
        ClientConfiguration grpc = ClientConfiguration.newBuilder().setEndpoints(args[1]).setRequestTimeout(Duration.ofMillis(TIMEOUT_MS))
            .setCredentialProvider(new StaticSessionCredentialsProvider(args[2], args[3])).build();
        consume(args[0], hook, "java", MessageModel.CLUSTERING);
        consume(args[0], hook, "broadcast", MessageModel.BROADCASTING);
        ClientServiceProvider.loadService().newPushConsumerBuilder().setClientConfiguration(grpc).setConsumerGroup("grpc")
            .setSubscriptionExpressions(Map.of(TOPIC, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                String id = UTF_8.decode(message.getBody()).toString();
                return handle("grpc", id, message.getDeliveryAttempt() == 1) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
            }).build();
        produce("java", Path.of(args[4]), remotingSender(args[0], hook));
        produce("grpc", Path.of(args[4]), grpcSender(grpc));
    }

    /** Fails the first delivery of every tenth message, if it may. */
    private static boolean handle(String group, String id, boolean mayFail) {
        if (mayFail && id.endsWith("7")) {
            return false;
        }
        System.out.println("received " + group + " " + id);
        return true;
    }

    private static void consume(String namesrv, RPCHook hook, String group, MessageModel model) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, hook, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(namesrv);
        consumer.setMessageModel(model);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            boolean mayFail = model == MessageModel.CLUSTERING && message.getReconsumeTimes() == 0;
            return handle(group, new String(message.getBody(), UTF_8), mayFail)
                ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
    }

    /** Sends plain and delayed messages, and transactions that only the broker's check commits. */
    private static Sender remotingSender(String namesrv, RPCHook hook) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer("java-producer", hook);
        producer.setNamesrvAddr(namesrv);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.setRetryTimesWhenSendFailed(0);
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return LocalTransactionState.UNKNOW;
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return LocalTransactionState.COMMIT_MESSAGE;
            }
        });
        producer.start();
        return (body, sequence) -> {
            Message message = new Message(TOPIC, body);
            if (sequence % 9 == 1) {
                message.setDelayTimeLevel(3);
            }
            SendResult result = sequence % 9 == 2 ? producer.sendMessageInTransaction(message, null) : producer.send(message);
            if (result.getSendStatus() != SendStatus.SEND_OK) {
                throw new IllegalStateException(result.toString());
            }
        };
    }

    /** Sends plain messages, and timer messages that outlast the grace period of a drain. */
    private static Sender grpcSender(ClientConfiguration configuration) throws Exception {
        ClientServiceProvider provider = ClientServiceProvider.loadService();
        Producer producer = provider.newProducerBuilder().setClientConfiguration(configuration).setTopics(TOPIC).setMaxAttempts(1).build();
        return (body, sequence) -> {
            MessageBuilder message = provider.newMessageBuilder().setTopic(TOPIC).setBody(body);
            if (sequence % 9 == 1) {
                message.setDeliveryTimestamp(System.currentTimeMillis() + 70_000);
            }
            producer.send(message.build());
        };
    }

    private static void produce(String name, Path stop, Sender sender) {
        new Thread(() -> {
            for (long sequence = 0; !Files.exists(stop); sequence++) {
                String id = name + "-" + sequence;
                try {
                    sender.send(id.getBytes(UTF_8), sequence);
                    System.out.println("sent " + id);
                } catch (Exception error) {
                    System.out.println("failed " + id + " " + error + ", caused by " + error.getCause());
                }
                try {
                    Thread.sleep(PAUSE_MS);
                } catch (InterruptedException interrupted) {
                    return;
                }
            }
            System.out.println("stopped " + name);
        }).start();
    }
}
