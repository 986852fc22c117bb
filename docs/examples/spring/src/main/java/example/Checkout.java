package example;

import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.messaging.MessagingException;
import org.springframework.stereotype.Service;

@Service
public class Checkout {
    private static final Logger LOG = LoggerFactory.getLogger(Checkout.class);
    private final RocketMQTemplate template;

    public Checkout(RocketMQTemplate template) {
        this.template = template;
    }

    public void pay(Payment payment) throws InterruptedException {
        for (int attempt = 1; ; attempt++) {
            try {
                template.syncSend("payments", payment);
                return;
            } catch (MessagingException error) {
                if (attempt == 10) throw error;
                LOG.warn("Retrying {} after attempt {}", payment.id(), attempt);
                Thread.sleep(200L * attempt);
            }
        }
    }
}
