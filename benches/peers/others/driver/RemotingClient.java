import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** RocketMQ's Java client: an asynchronous producer, and a push consumer that pulls or pops. */
final class RemotingClient implements Client {
    private final DefaultMQProducer producer = new DefaultMQProducer("paced");
    private final String topic;

    RemotingClient(String namesrv, String topic, boolean pops, Consumer<ByteBuffer> listener) throws MQClientException {
        this.topic = topic;
        producer.setNamesrvAddr(namesrv);
        producer.setInstanceName("producer");
        producer.start();
        if (listener != null) {
            DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(topic);
            consumer.setNamesrvAddr(namesrv);
            consumer.setClientRebalance(!pops);
            consumer.subscribe(topic, "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, _) -> {
                messages.forEach(message -> listener.accept(ByteBuffer.wrap(message.getBody())));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
    }

    @Override
    public CompletableFuture<?> send(byte[] body) throws Exception {
        CompletableFuture<SendResult> sent = new CompletableFuture<>();
        producer.send(new Message(topic, body), new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                sent.complete(result);
            }

            @Override
            public void onException(Throwable error) {
                sent.completeExceptionally(error);
            }
        });
        return sent.thenAccept(RemotingClient::check);
    }

    @Override
    public void sendBatch(byte[] body, int count) throws Exception {
        check(producer.send(Stream.generate(() -> new Message(topic, body)).limit(count).toList()));
    }

    private static void check(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(result.getSendStatus().name());
        }
    }
}
