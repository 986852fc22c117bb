import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** Sends and receives each kind of message, and exits with 1 if one does not arrive as expected. */
public final class Tour {
    private final BlockingQueue<String> inbox = new LinkedBlockingQueue<>();
    private final Set<String> seen = new HashSet<>();
    private final List<Runnable> shutdowns = new ArrayList<>();
    private final RPCHook credentials;
    private final DefaultMQProducer producer;

    public static void main(String[] args) {
        try {
            Tour tour = new Tour();
            tour.filters();
            tour.ordering();
            tour.transactions();
            tour.timers();
            tour.deadLetters();
            tour.shutdowns.forEach(Runnable::run);
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private Tour() throws MQClientException {
        String user = System.getenv("ROCKETMQ_ACCESS_KEY"), password = System.getenv("ROCKETMQ_SECRET_KEY");
        credentials = user == null ? null : new AclClientRPCHook(new SessionCredentials(user, password));
        producer = new DefaultMQProducer("shop", credentials);
        producer.start();
        shutdowns.add(producer::shutdown);
    }

    static SendResult retry(Callable<SendResult> send) throws Exception {
        for (int attempt = 1; ; attempt++) {
            try {
                return send.call();
            } catch (RemotingException | MQBrokerException | MQClientException error) {
                if (attempt == 10 || !isTransient(error)) throw error;
                Thread.sleep(200L * attempt);
            }
        }
    }

    static boolean isTransient(Throwable error) {
        if (error instanceof MQBrokerException broker) return Set.of(1, 2, 14, 215).contains(broker.getResponseCode());
        return error instanceof RemotingException || error.getCause() != null && isTransient(error.getCause());
    }

    private void filters() throws Exception {
        for (int amount : List.of(20, 500)) {
            Message order = new Message("orders", "paid", ("order of " + amount).getBytes(UTF_8));
            order.putUserProperty("amount", String.valueOf(amount));
            retry(() -> producer.send(order));
        }
        receive("review", "orders", MessageSelector.bySql("TAGS = 'paid' AND amount > 100"));
        expect("order of 500");
    }

    private void ordering() throws Exception {
        DefaultMQPushConsumer consumer = consumer("tracking", "steps", MessageSelector.byTag("*"));
        for (String step : List.of("created", "paid", "shipped")) {
            Message message = new Message("steps", step.getBytes(UTF_8));
            retry(() -> producer.send(message, new SelectMessageQueueByHash(), "order-17"));
        }
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            messages.forEach(this::process);
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        expect("created", "paid", "shipped");
    }

    private void transactions() throws Exception {
        Set<String> database = ConcurrentHashMap.newKeySet();
        Message invoice = new Message("invoices", "new", "invoice-17", "invoice".getBytes(UTF_8));
        TransactionMQProducer billing = new TransactionMQProducer("billing", credentials);
        billing.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                database.add(message.getKeys());
                return LocalTransactionState.COMMIT_MESSAGE;
            }

            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return database.contains(message.getKeys()) ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.UNKNOW;
            }
        });
        billing.start();
        retry(() -> billing.sendMessageInTransaction(invoice, null));
        shutdowns.add(billing::shutdown);
        receive("accounting", "invoices", MessageSelector.byTag("new || corrected"));
        expect("invoice");
    }

    private void timers() throws Exception {
        Message reminder = new Message("reminders", "reminder".getBytes(UTF_8));
        reminder.setDeliverTimeMs(System.currentTimeMillis() + 3000);
        retry(() -> producer.send(reminder));
        receive("mail", "reminders", MessageSelector.byTag("*"));
        expect("reminder");
    }

    private void deadLetters() throws Exception {
        retry(() -> producer.send(new Message("refunds", "invalid refund".getBytes(UTF_8))));
        DefaultMQPushConsumer consumer = consumer("refunding", "refunds", MessageSelector.byTag("*"));
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            context.setDelayLevelWhenNextConsume(-1); // No retry can help.
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        receive("support", "%DLQ%refunding", MessageSelector.byTag("*"));
        expect("invalid refund");
    }

    private DefaultMQPushConsumer consumer(String group, String topic, MessageSelector filter) throws MQClientException {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, credentials);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, filter);
        consumer.setAwaitTerminationMillisWhenShutdown(3000);
        shutdowns.add(consumer::shutdown);
        return consumer;
    }

    private void receive(String group, String topic, MessageSelector filter) throws MQClientException {
        DefaultMQPushConsumer consumer = consumer(group, topic, filter);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(this::process);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /** Ignores a duplicate. */
    private synchronized void process(MessageExt message) {
        String body = new String(message.getBody(), UTF_8);
        if (seen.add(body)) inbox.add(body);
    }

    private void expect(String... bodies) throws InterruptedException {
        for (String expected : bodies) {
            String body = inbox.poll(2, TimeUnit.MINUTES);
            if (!expected.equals(body)) throw new IllegalStateException("expected " + expected + ", but received " + body);
            System.out.println("received " + body);
        }
    }
}
