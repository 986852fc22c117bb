import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** A producer and a push consumer of each protocol, for OpenTelemetry's agent to instrument. Arguments: name server, gRPC endpoints. */
public final class Traced {
    private static final String TOPIC = "Orders";
    private static final byte[] BODY = "order".getBytes(UTF_8);

    private Traced() {
    }

    public static void main(String[] args) throws Exception {
        remoting(args[0]);
        grpc(args[1]);
    }

    private static void remoting(String namesrv) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("remoting");
        consumer.setNamesrvAddr(namesrv);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, _) -> {
            messages.forEach(message -> Events.received("remoting", message.getMsgId()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        DefaultMQProducer producer = new DefaultMQProducer("traced");
        producer.setNamesrvAddr(namesrv);
        producer.start();
        Events.produce("remoting", _ -> {
            SendResult result = producer.send(new Message(TOPIC, BODY));
            if (result.getSendStatus() != SendStatus.SEND_OK) {
                throw new IllegalStateException(result.toString());
            }
            return result.getMsgId();
        });
    }

    private static void grpc(String endpoints) throws Exception {
        ClientServiceProvider provider = ClientServiceProvider.loadService();
        ClientConfiguration configuration = ClientConfiguration.newBuilder().setEndpoints(endpoints).build();
        provider.newPushConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup("grpc")
            .setSubscriptionExpressions(Map.of(TOPIC, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                Events.received("grpc", message.getMessageId().toString());
                return ConsumeResult.SUCCESS;
            }).build();
        Producer producer = provider.newProducerBuilder().setClientConfiguration(configuration).setTopics(TOPIC).build();
        Events.produce("grpc", _ -> producer.send(provider.newMessageBuilder().setTopic(TOPIC).setBody(BODY).build()).getMessageId().toString());
    }
}
