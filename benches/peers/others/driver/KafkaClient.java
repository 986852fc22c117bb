import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's Java client: a producer with acks=all, and a consumer that commits automatically. It creates its topic. */
final class KafkaClient implements Client {
    private static final int PARTITIONS = 8;

    private final KafkaProducer<byte[], byte[]> producer;
    private final String topic;

    KafkaClient(String address, String topic, Consumer<ByteBuffer> listener) throws Exception {
        this.topic = topic;
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 3))).all().get();
        }
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", address, "acks", "all", "linger.ms", 0, "batch.size", 256 << 10),
            new ByteArraySerializer(), new ByteArraySerializer());
        if (listener != null) {
            Thread.ofPlatform().daemon().start(() -> consume(address, listener));
        }
    }

    private void consume(String address, Consumer<ByteBuffer> listener) {
        try (var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", address, "group.id", topic),
            new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> listener.accept(ByteBuffer.wrap(record.value())));
            }
        }
    }

    @Override
    public CompletableFuture<?> send(byte[] body) {
        CompletableFuture<Void> sent = new CompletableFuture<>();
        producer.send(new ProducerRecord<>(topic, body), (_, error) -> {
            if (error == null) {
                sent.complete(null);
            } else {
                sent.completeExceptionally(error);
            }
        });
        return sent;
    }

    @Override
    public void sendBatch(byte[] body, int count) throws Exception {
        int partition = ThreadLocalRandom.current().nextInt(PARTITIONS);
        List<Future<?>> sent = new ArrayList<>();
        while (sent.size() < count) {
            sent.add(producer.send(new ProducerRecord<>(topic, partition, null, body)));
        }
        for (Future<?> one : sent) {
            one.get();
        }
    }
}
