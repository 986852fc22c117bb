package example;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.context.annotation.Profile;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/** Books each payment once. */
@Service
@Profile("!naive")
@RocketMQMessageListener(topic = "payments", consumerGroup = "ledger", tlsEnable = "${tls.enable:false}")
public class Ledger implements RocketMQListener<Payment> {
    private final JdbcTemplate database;

    public Ledger(JdbcTemplate database) {
        this.database = database;
    }

    @Override
    @Transactional
    public void onMessage(Payment payment) {
        try {
            database.update("INSERT INTO booked (payment_id) VALUES (?)", payment.id());
        } catch (DuplicateKeyException alreadyBooked) {
            return;
        }
        database.update("UPDATE account SET balance = balance + ?", payment.cents());
    }
}
