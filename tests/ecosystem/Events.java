import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;

/** Prints the lines that test_tools.py reads: "sent PRODUCER ID", "failed ERROR", "received GROUP ID" and "stopped PRODUCER". */
final class Events {
    private static final Duration PAUSE = Duration.ofMillis(100);

    interface Sender {
        /** Returns the ID of the message once the broker has acknowledged it. */
        String send(long number) throws Exception;
    }

    private Events() {
    }

    /** Sends in a new thread until the working directory has the file "stop". It repeats no send. */
    static void produce(String producer, Sender sender) {
        Thread.ofPlatform().start(() -> {
            for (long number = 0; !Files.exists(Path.of("stop")); number++) {
                try {
                    IO.println("sent " + producer + " " + sender.send(number));
                } catch (Exception error) {
                    IO.println("failed " + error);
                }
                try {
                    Thread.sleep(PAUSE);
                } catch (InterruptedException _) {
                    return;
                }
            }
            IO.println("stopped " + producer);
        });
    }

    static void received(String group, String id) {
        IO.println("received " + group + " " + id);
    }
}
