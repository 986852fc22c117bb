import com.alibaba.fastjson2.JSON;
import com.alibaba.otter.canal.client.rocketmq.RocketMQCanalConnector;
import com.alibaba.otter.canal.protocol.FlatMessage;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/**
 * Reads row changes with Canal's client, and rolls back the first delivery of every 50th. A stock producer stands in for Canal's
 * server, and sends its flat messages to one queue. Argument: name server.
 */
public final class Changes {
    private Changes() {
    }

    public static void main(String[] args) throws Exception {
        RocketMQCanalConnector connector = new RocketMQCanalConnector(args[0], "Orders", "canal", 1, true);
        connector.connect();
        connector.subscribe();
        DefaultMQProducer producer = new DefaultMQProducer("canal-server");
        producer.setNamesrvAddr(args[0]);
        producer.start();
        Events.produce("rows", number -> insert(producer, number));

        long rolledBack = -1;
        while (true) {
            for (FlatMessage change : connector.getFlatListWithoutAck(1L, TimeUnit.SECONDS)) {
                if (change.getId() % 50 == 7 && change.getId() > rolledBack) {
                    rolledBack = change.getId();
                    connector.rollback();
                } else {
                    Events.received("canal", change.getData().getFirst().get("id"));
                    connector.ack();
                }
            }
        }
    }

    private static String insert(DefaultMQProducer producer, long number) throws Exception {
        String id = Long.toString(number);
        FlatMessage change = new FlatMessage(number);
        change.setDatabase("shop");
        change.setTable("orders");
        change.setType("INSERT");
        change.setData(List.of(Map.of("id", id)));
        SendResult result = producer.send(new Message("Orders", JSON.toJSONBytes(change)), (queues, _, _) -> queues.getFirst(), null);
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(result.toString());
        }
        return id;
    }
}
