package conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * Sends numbered messages of several keys to the topic Ledger, and consumes them in order.
 * Arguments: NAMESRV USER PASSWORD CONSUMER_GROUP STOP_FILE.
 *
 * <p>Prints "sent KEY NUMBER", "failed KEY NUMBER ERROR" and "received KEY NUMBER", and "stopped" once STOP_FILE exists. A send is
 * repeated until it succeeds, as order requires.
 */
public final class OrderedLoad {
    private static final String TOPIC = "Ledger";
    private static final int KEYS = 6;
    private static final int PAUSE_MS = 50;

    private OrderedLoad() {
    }

    public static void main(String[] args) throws Exception {
        RPCHook hook = Compat.aclHook(args[1], args[2]);
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(args[3], hook, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(args[0]);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            messages.forEach(message -> System.out.println("received " + new String(message.getBody(), UTF_8)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        DefaultMQProducer producer = new DefaultMQProducer("ledger-producer", hook);
        producer.setNamesrvAddr(args[0]);
        producer.start();
        for (long number = 0; !Files.exists(Path.of(args[4])); number++) {
            int key = (int) (number % KEYS);
            while (!send(producer, key, key + " " + number)) {
                Thread.sleep(PAUSE_MS);
            }
            Thread.sleep(PAUSE_MS);
        }
        System.out.println("stopped");
    }

    private static boolean send(DefaultMQProducer producer, int key, String id) {
        try {
            SendStatus status = producer.send(new Message(TOPIC, id.getBytes(UTF_8)), new SelectMessageQueueByHash(), key).getSendStatus();
            System.out.println(status == SendStatus.SEND_OK ? "sent " + id : "failed " + id + " " + status);
            return status == SendStatus.SEND_OK;
        } catch (Exception error) {
            System.out.println("failed " + id + " " + error);
            return false;
        }
    }
}
