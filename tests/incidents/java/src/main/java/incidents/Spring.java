package incidents;

import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.MessageModel;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.SelectorType;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.support.DefaultRocketMQListenerContainer;
import org.apache.rocketmq.spring.support.RocketMQUtil;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.annotation.AnnotationUtils;

/** A listener of rocketmq-spring, as its annotation would configure it. */
final class Spring {
    private record Listener(Application application) implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            if (!application.consume(Remoting.bodies(List.of(message)))) {
                throw new IllegalStateException("the listener has failed");
            }
        }
    }

    private Spring() {
    }

    static Application.Step listener(Application application) throws Exception {
        String group = application.text("group"), topic = application.text("topic"), filter = application.text("filter");
        Map<String, Object> attributes = Map.of("consumerGroup", group, "topic", topic, "selectorExpression", filter,
            "consumeMode", application.is("ordered") ? ConsumeMode.ORDERLY : ConsumeMode.CONCURRENTLY,
            "consumeThreadNumber", application.number("threads"), "instanceName", application.name(), "nameServer", application.text("namesrv"));
        DefaultRocketMQListenerContainer container = new DefaultRocketMQListenerContainer();
        GenericApplicationContext context = new GenericApplicationContext();
        context.refresh();
        context.getBeanFactory().registerSingleton("listener", container);
        container.setName("listener");
        container.setApplicationContext(context);
        container.setRocketMQMessageListener(AnnotationUtils.synthesizeAnnotation(attributes, RocketMQMessageListener.class, null));
        container.setNameServer(application.text("namesrv"));
        container.setConsumerGroup(group);
        container.setTopic(topic);
        container.setRocketMQListener(new Listener(application));
        container.afterPropertiesSet();
        container.start();
        if (!application.is("idle")) {
            return container::destroy;
        }
        // The template gets such a consumer when the properties name a group and a topic. It takes half of the queues.
        DefaultLitePullConsumer unused = RocketMQUtil.createDefaultLitePullConsumer(application.text("namesrv"), null, group, topic,
            MessageModel.CLUSTERING, SelectorType.TAG, filter, null, null, 10, false);
        unused.setInstanceName(application.name() + "-template");
        unused.start();
        return () -> {
            unused.shutdown();
            container.destroy();
        };
    }
}
