import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.LiteSimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** The counterpart of {@code client.py ENDPOINT TOPIC lite}, with the same output. */
public final class LiteClient {
    private static final List<String> KEYS = List.of("a", "b", "c");
    private static final long PAUSE_MS = 100;
    private static final Duration INVISIBLE = Duration.ofSeconds(10);
    /** The SDK has no default for the await duration. */
    private static final Duration AWAIT = Duration.ofSeconds(5);

    private LiteClient() {
    }

    private static void report(String role, MessageView message) {
        System.out.println(role + " " + StandardCharsets.UTF_8.decode(message.getBody()));
    }

    private static void failed(String what, Exception error) throws InterruptedException {
        System.err.println(what + " failed: " + error);
        Thread.sleep(PAUSE_MS);
    }

    private static void receive(LiteSimpleConsumer consumer) throws InterruptedException {
        while (true) {
            try {
                for (MessageView message : consumer.receive(16, INVISIBLE)) {
                    report("simple", message);
                    consumer.ack(message);
                }
            } catch (ClientException | RuntimeException error) {
                failed("receive or ack", error);
            }
        }
    }

    private interface Call {
        void run() throws ClientException;
    }

    private static void untilAcknowledged(String what, Call call) throws InterruptedException {
        while (true) {
            try {
                call.run();
                return;
            } catch (ClientException | RuntimeException error) {
                failed(what, error);
            }
        }
    }

    public static void main(String[] args) {
        // The SDK's threads would keep a client alive that has failed.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        try {
            run(ClientConfiguration.newBuilder().setEndpoints(args[0]).build(), args[1]);
        } catch (ClientException | InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static void run(ClientConfiguration config, String topic) throws ClientException, InterruptedException {
        ClientServiceProvider sdk = ClientServiceProvider.loadService();
        LiteSimpleConsumer simple = sdk.newLiteSimpleConsumerBuilder().setClientConfiguration(config)
            .setConsumerGroup(topic + "-simple").bindTopic(topic).setAwaitDuration(AWAIT).build();
        LitePushConsumer push = sdk.newLitePushConsumerBuilder().setClientConfiguration(config)
            .setConsumerGroup(topic + "-push").bindTopic(topic).setMessageListener(message -> {
                report("push", message);
                return ConsumeResult.SUCCESS;
            }).build();
        Producer producer = sdk.newProducerBuilder().setClientConfiguration(config).setTopics(topic).build();
        for (String key : KEYS) {
            untilAcknowledged("subscribe", () -> simple.subscribeLite(key));
            untilAcknowledged("subscribe", () -> push.subscribeLite(key));
        }
        new Thread(() -> {
            try {
                receive(simple);
            } catch (InterruptedException error) {
                throw new IllegalStateException(error);
            }
        }).start();
        var stdin = CompletableFuture.runAsync(() -> new Scanner(System.in).tokens().count());
        for (int number = 0; !stdin.isDone(); number++) {
            for (String key : KEYS) {
                String body = key + " " + number;
                Message message =
                    sdk.newMessageBuilder().setTopic(topic).setLiteTopic(key).setBody(body.getBytes(StandardCharsets.UTF_8)).build();
                untilAcknowledged("send", () -> producer.send(message));
                System.out.println("sent " + body);
                Thread.sleep(PAUSE_MS);
            }
        }
        System.out.println("done");
    }
}
