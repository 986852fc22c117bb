package incidents;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/** The behaviour of one consumer, which reports what it does with each message. tests/incidents/README.md lists its settings. */
record Application(String name, Map<String, String> settings, CountDownLatch stopped) {
    String text(String key) {
        return settings.get(key);
    }

    int number(String key) {
        return Integer.parseInt(text(key));
    }

    boolean is(String key) {
        return Boolean.parseBoolean(text(key));
    }

    boolean runs() {
        return stopped.getCount() > 0;
    }

    void report(String event) {
        IO.println("@ " + name + " " + event);
    }

    /** Returns whether the listener has succeeded. */
    boolean consume(List<String> bodies) {
        bodies.forEach(body -> report("got " + body));
        boolean isTroubled = bodies.stream().anyMatch(body -> body.matches(text("trouble")));
        try {
            stopped.await(isTroubled && is("hangs") ? Long.MAX_VALUE : number("delay"), TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            return false;
        }
        boolean isDone = runs() && !isTroubled;
        bodies.forEach(body -> report((isDone ? "done " : "failed ") + body));
        return isDone;
    }

    /** Calls {@code poll} on a thread of its own until the application stops. An idle application never calls it. */
    Thread loop(Step poll) {
        return Thread.ofPlatform().start(() -> {
            while (runs() && !is("idle")) {
                try {
                    poll.run();
                } catch (Exception e) {
                    // A failover fails some calls.
                    LockSupport.parkNanos(200_000_000);
                }
            }
        });
    }

    interface Step {
        void run() throws Exception;
    }
}
