import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.Producer;

/** RocketMQ's gRPC client: an asynchronous producer, and a push consumer. */
final class GrpcClient implements Client {
    private static final int MESSAGE_GROUPS = 64;

    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final Producer producer;
    private final String topic;
    private final boolean isFifo;
    private int sent;

    GrpcClient(String endpoint, String topic, boolean isFifo, Consumer<ByteBuffer> listener) throws ClientException {
        this.topic = topic;
        this.isFifo = isFifo;
        ClientConfiguration configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false).build();
        producer = provider.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic).build();
        provider.newPushConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup(topic)
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL)).setMessageListener(message -> {
                listener.accept(message.getBody());
                return ConsumeResult.SUCCESS;
            }).build();
    }

    @Override
    public CompletableFuture<?> send(byte[] body) {
        MessageBuilder message = provider.newMessageBuilder().setTopic(topic).setBody(body);
        return producer.sendAsync((isFifo ? message.setMessageGroup("key-" + sent++ % MESSAGE_GROUPS) : message).build());
    }
}
