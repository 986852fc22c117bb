package example;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;

/** Wrong: it books a payment as often as it receives it. */
@Service
@Profile("naive")
@RocketMQMessageListener(topic = "payments", consumerGroup = "ledger", tlsEnable = "${tls.enable:false}")
public class NaiveLedger implements RocketMQListener<Payment> {
    private final JdbcTemplate database;

    public NaiveLedger(JdbcTemplate database) {
        this.database = database;
    }

    @Override
    public void onMessage(Payment payment) {
        database.update("UPDATE account SET balance = balance + ?", payment.cents());
    }
}
