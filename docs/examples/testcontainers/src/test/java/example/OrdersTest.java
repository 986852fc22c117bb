package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.junit.jupiter.api.Test;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;

@Testcontainers
class OrdersTest {
    @Container
    static final QuorateContainer QUORATE = new QuorateContainer();

    @Test
    void anOrderArrives() throws Exception {
        QUORATE.createTopic("Orders");
        DefaultMQProducer producer = new DefaultMQProducer("Checkout");
        producer.setNamesrvAddr(QUORATE.nameServer());
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer("Billing");
        consumer.setNamesrvAddr(QUORATE.nameServer());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe("Orders", "*");
        try {
            producer.start();
            producer.send(new Message("Orders", "order 7".getBytes(UTF_8)));
            consumer.start();
            assertEquals(List.of("order 7"), consumer.poll(60_000).stream().map(message -> new String(message.getBody(), UTF_8)).toList());
        } finally {
            consumer.shutdown();
            producer.shutdown();
        }
    }
}
