package incidents;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;

/** The consumers of the gRPC SDK. Each method returns what stops its consumer. */
final class Grpc {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    private Grpc() {
    }

    private static ClientConfiguration configuration(Application application) {
        return ClientConfiguration.newBuilder().setEndpoints(application.text("endpoint")).enableSsl(false)
            .setRequestTimeout(Duration.ofSeconds(15)).build();
    }

    private static Map<String, FilterExpression> subscription(Application application) {
        return Map.of(application.text("topic"), new FilterExpression(application.text("filter")));
    }

    private static ConsumeResult consume(Application application, MessageView message) {
        return application.consume(List.of(UTF_8.decode(message.getBody()).toString())) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
    }

    static Application.Step push(Application application) throws Exception {
        return PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration(application))
            .setConsumerGroup(application.text("group")).setSubscriptionExpressions(subscription(application))
            .setConsumptionThreadCount(application.number("threads")).setMessageListener(message -> consume(application, message))
            .build()::close;
    }

    static Application.Step lite(Application application) throws Exception {
        LitePushConsumer consumer = PROVIDER.newLitePushConsumerBuilder().setClientConfiguration(configuration(application))
            .setConsumerGroup(application.text("group")).bindTopic(application.text("topic"))
            .setConsumptionThreadCount(application.number("threads")).setMessageListener(message -> consume(application, message))
            .build();
        for (int queue = 0; queue < application.number("queues"); queue++) {
            consumer.subscribeLite("q" + queue);
        }
        return consumer::close;
    }

    static Application.Step simple(Application application) throws Exception {
        SimpleConsumer consumer = PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(configuration(application))
            .setConsumerGroup(application.text("group")).setSubscriptionExpressions(subscription(application))
            .setAwaitDuration(Duration.ofSeconds(5)).build();
        Thread loop = application.loop(() -> {
            for (MessageView message : consumer.receive(8, Duration.ofSeconds(20))) {
                if (consume(application, message) == ConsumeResult.SUCCESS) {
                    consumer.ack(message);
                }
            }
        });
        return () -> {
            loop.join();
            consumer.close();
        };
    }
}
