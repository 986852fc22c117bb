import io.nats.client.JetStream;
import io.nats.client.Nats;
import io.nats.client.api.ConsumerConfiguration;
import io.nats.client.api.DeliverPolicy;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** NATS JetStream's Java client: asynchronous publishing, and a durable consumer that acknowledges each message. */
final class NatsClient implements Client {
    private final JetStream producer;
    private final String subject;

    NatsClient(String address, String subject, Consumer<ByteBuffer> listener) throws Exception {
        this.subject = subject;
        producer = Nats.connect("nats://" + address).jetStream();
        ConsumerConfiguration durable = ConsumerConfiguration.builder().durable("paced").deliverPolicy(DeliverPolicy.New).build();
        Nats.connect("nats://" + address).getStreamContext(subject).createOrUpdateConsumer(durable).consume(message -> {
            listener.accept(ByteBuffer.wrap(message.getData()));
            message.ack();
        });
    }

    @Override
    public CompletableFuture<?> send(byte[] body) {
        return producer.publishAsync(subject, body);
    }
}
