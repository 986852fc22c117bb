package example;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;

@SpringBootTest(classes = Application.class)
class LedgerTest {
    @Autowired Checkout checkout;
    @Autowired JdbcTemplate database;
    @Value("${payments:500}") long payments;

    @Test
    void everyPaymentIsBookedOnce() throws InterruptedException {
        for (int number = 0; number < payments; number++) {
            checkout.pay(new Payment("payment-" + number, 1));
            Thread.sleep(60);
        }
        // The last seconds give a duplicate the time to arrive.
        await().atMost(Duration.ofMinutes(2)).during(Duration.ofSeconds(2)).until(() -> balance() >= payments);
        assertEquals(payments, balance(), "balance");
    }

    private long balance() {
        return database.queryForObject("SELECT balance FROM account", Long.class);
    }
}
