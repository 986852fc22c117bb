import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.LongAdder;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;

/** Sends at fixed rates with Poisson arrivals, and times the acknowledgements and the deliveries with one clock. See README.md. */
public final class Paced {
    private static final int BODY_BYTES = 1024;
    private static final int IN_FLIGHT_MAX = 1024;
    private static final int BATCH = 32;
    private static final int BATCH_SENDERS = 16;
    private static final long SECOND = 1_000_000_000L;
    /** How long the last messages of a load may take. Later ones count as failed. */
    private static final long GRACE = 10 * SECOND;

    private final Semaphore inFlight = new Semaphore(IN_FLIGHT_MAX);
    private final Random random = new Random(1);
    private volatile Samples delivered = new Samples(0);

    /** The latencies of the messages that were sent since its creation. */
    private static final class Samples {
        private final long since = System.nanoTime();
        private final long[] values;
        private final AtomicInteger count = new AtomicInteger();

        Samples(int capacity) {
            values = new long[capacity];
        }

        void add(long sentAt) {
            long latency = System.nanoTime() - sentAt;
            int at = sentAt >= since ? count.getAndIncrement() : values.length;
            if (at < values.length) {
                values[at] = latency;
            }
        }

        String json(String prefix) {
            long[] sorted = Arrays.stream(values, 0, Math.min(count.get(), values.length)).sorted().toArray();
            return sorted.length == 0 ? "" : ", \"%sp50_ms\": %s, \"%sp99_ms\": %s"
                .formatted(prefix, sorted[sorted.length / 2] / 1e6, prefix, sorted[(int) (sorted.length * 0.99)] / 1e6);
        }
    }

    private Paced() {
    }

    public static void main(String[] arguments) {
        Map<String, String> keys = new HashMap<>();
        Arrays.stream(arguments).map(argument -> argument.split("=", 2)).forEach(pair -> keys.put(pair[0], pair[1]));
        int status = 0;
        try {
            new Paced().run(keys);
        } catch (Exception error) {
            error.printStackTrace();
            status = 1;
        }
        // The clients' threads would keep the process alive.
        Runtime.getRuntime().halt(status);
    }

    private void run(Map<String, String> keys) throws Exception {
        String kind = keys.get("client"), address = keys.get("address"), topic = keys.get("topic"), rates = keys.get("rates");
        boolean consumes = !kind.endsWith("-wire") && !rates.equals("batches");
        Consumer<ByteBuffer> listener = consumes ? body -> delivered.add(body.getLong()) : null;
        Client client = switch (kind) {
            case "push", "pop" -> new RemotingClient(address, topic, kind.equals("pop"), listener);
            case "grpc", "fifo" -> new GrpcClient(address, topic, kind.equals("fifo"), listener);
            case "nats" -> new NatsClient(address, topic, listener);
            case "kafka" -> new KafkaClient(address, topic, listener);
            case "remoting-wire" -> WireClient.remoting(address, topic);
            case "nats-wire" -> WireClient.nats(address, topic);
            default -> throw new IllegalArgumentException("unknown client " + kind);
        };
        int seconds = Integer.parseInt(keys.get("seconds")), warmup = Integer.parseInt(keys.get("warmup"));
        if (rates.equals("batches")) {
            batches(client, warmup);
            System.out.println("begin");
            System.out.println(batches(client, seconds));
            return;
        }
        for (long deadline = System.nanoTime() + 120 * SECOND; consumes && delivered.count.get() == 0;) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("the consumer has received nothing in 120 s");
            }
            load(client, 20, 1, false);
        }
        load(client, Integer.parseInt(keys.get("warmup-rate")), warmup, consumes);
        for (String rate : rates.split(",")) {
            load(client, Integer.parseInt(rate), 1, consumes);
            System.out.println("begin");
            System.out.println(load(client, Integer.parseInt(rate), seconds, consumes));
        }
    }

    private String load(Client client, int rate, int seconds, boolean awaitsDeliveries) throws Exception {
        Samples acknowledged = new Samples(2 * rate * seconds);
        delivered = new Samples(2 * rate * seconds);
        long start = System.nanoTime(), end = start + seconds * SECOND;
        int sent = 0;
        for (long due = start; due < end && System.nanoTime() < end; due += (long) (random.nextExponential() * SECOND / rate), sent++) {
            // A late send counts from its due time, unless only this thread's timer was late.
            boolean isEarly = System.nanoTime() < due;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            long sentAt = isEarly ? System.nanoTime() : Math.max(due, delivered.since);
            inFlight.acquire();
            client.send(ByteBuffer.allocate(BODY_BYTES).putLong(sentAt).array()).whenComplete((_, error) -> {
                if (error == null) {
                    acknowledged.add(sentAt);
                }
                inFlight.release();
            });
        }
        Samples awaited = awaitsDeliveries ? delivered : acknowledged;
        while (Math.min(acknowledged.count.get(), awaited.count.get()) < sent && System.nanoTime() < end + GRACE) {
            Thread.sleep(5);
        }
        return "{\"rate\": %d, \"messages\": %d, \"msgs_per_s\": %d, \"failed\": %d%s%s}".formatted(rate, sent, sent / seconds,
            Math.max(sent - Math.min(acknowledged.count.get(), awaited.count.get()), 0), acknowledged.json("send_"), delivered.json(""));
    }

    private static String batches(Client client, int seconds) throws Exception {
        LongAdder sent = new LongAdder(), failed = new LongAdder();
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(seconds);
        try (var threads = Executors.newFixedThreadPool(BATCH_SENDERS)) {
            for (int sender = 0; sender < BATCH_SENDERS; sender++) {
                threads.execute(() -> {
                    while (System.nanoTime() < end) {
                        try {
                            client.sendBatch(new byte[BODY_BYTES], BATCH);
                            sent.add(BATCH);
                        } catch (Exception _) {
                            failed.add(BATCH);
                        }
                    }
                });
            }
        }
        return "{\"messages\": %d, \"msgs_per_s\": %d, \"failed\": %d}".formatted(sent.sum(), sent.sum() / seconds, failed.sum());
    }
}
