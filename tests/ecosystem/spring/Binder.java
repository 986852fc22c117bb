import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.function.Consumer;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.stream.binder.PollableMessageSource;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;

/** Sends through Spring Cloud Stream, and consumes with a function and with a polled source. Argument: name server. */
@EnableAutoConfiguration
public class Binder {
    @Bean
    Consumer<String> orders() {
        return id -> Events.received("function", id);
    }

    public static void main(String[] args) throws InterruptedException {
        ApplicationContext context = SpringApplication.run(Binder.class,
            "--spring.cloud.stream.rocketmq.binder.name-server=" + args[0],
            "--spring.cloud.function.definition=orders",
            "--spring.cloud.stream.bindings.orders-in-0.destination=Orders",
            "--spring.cloud.stream.bindings.orders-in-0.group=function",
            "--spring.cloud.stream.pollable-source=polled",
            "--spring.cloud.stream.bindings.polled-in-0.destination=Orders",
            "--spring.cloud.stream.bindings.polled-in-0.group=polled");
        StreamBridge bridge = context.getBean(StreamBridge.class);
        Events.produce("bridge", number -> {
            String id = Long.toString(number);
            if (!bridge.send("Orders", id)) {
                throw new IllegalStateException("the binder rejected " + id);
            }
            return id;
        });
        PollableMessageSource source = context.getBean(PollableMessageSource.class);
        while (true) {
            if (!source.poll(message -> Events.received("polled", new String((byte[]) message.getPayload(), UTF_8)))) {
                Thread.sleep(20);
            }
        }
    }
}
