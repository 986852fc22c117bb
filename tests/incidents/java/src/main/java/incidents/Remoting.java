package incidents;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/** The consumers of the remoting client. Each method returns what stops its consumer. */
@SuppressWarnings("deprecation") // Only the first kind of namespace prefixes the names.
final class Remoting {
    private Remoting() {
    }

    static List<String> bodies(List<MessageExt> messages) {
        return messages.stream().map(message -> new String(message.getBody(), UTF_8)).toList();
    }

    private static void configure(ClientConfig client, Application application) {
        client.setNamesrvAddr(application.text("namesrv"));
        client.setInstanceName(application.name());
        client.setClientCallbackExecutorThreads(1);
        if (!application.text("namespace").isEmpty()) {
            client.setNamespace(application.text("namespace"));
        }
    }

    static Application.Step push(Application application) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(application.text("group"));
        configure(consumer, application);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(application.number("threads"));
        consumer.setConsumeThreadMax(application.number("threads"));
        consumer.setConsumeMessageBatchMaxSize(application.number("batch"));
        if (application.text("kind").equals("broadcasting")) {
            consumer.setMessageModel(MessageModel.BROADCASTING);
        }
        consumer.subscribe(application.text("topic"), application.text("filter"));
        if (application.is("ordered")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, _) -> application.consume(bodies(messages))
                ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, _) -> application.consume(bodies(messages))
                ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.start();
        return consumer::shutdown;
    }

    static Application.Step litePull(Application application) throws Exception {
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(application.text("group"));
        configure(consumer, application);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        String topic = application.text("topic");
        if (application.text("kind").equals("assign")) {
            consumer.setSubExpressionForAssign(consumer.withNamespace(topic), application.text("filter"));
            consumer.start();
            consumer.assign(consumer.fetchMessageQueues(topic));
        } else {
            consumer.subscribe(topic, application.text("filter"));
            consumer.start();
        }
        Thread loop = application.loop(() -> bodies(consumer.poll(500)).forEach(body -> application.consume(List.of(body))));
        return () -> {
            loop.join();
            consumer.shutdown();
        };
    }
}
