package incidents;

import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;

/** Starts and stops applications as its standard input commands, and exits when that ends. */
public final class Host {
    private record Running(Application application, Application.Step close) {
    }

    private static final Map<String, Running> RUNNING = new ConcurrentHashMap<>();

    private Host() {
    }

    static void main() {
        for (String line = IO.readln(); line != null; line = IO.readln()) {
            String[] words = line.split(" ");
            Thread.ofPlatform().start(() -> {
                try {
                    execute(words);
                } catch (Exception e) {
                    IO.println("@ " + words[1] + " error " + e);
                }
            });
        }
        Runtime.getRuntime().halt(0);
    }

    private static void execute(String[] words) throws Exception {
        if (words[0].equals("stop")) {
            Running running = RUNNING.remove(words[1]);
            running.application().stopped().countDown();
            running.close().run();
            running.application().report("stopped -");
            return;
        }
        Map<String, String> settings = new HashMap<>();
        Arrays.stream(words).skip(2).map(word -> word.split("=", 2)).forEach(pair -> settings.put(pair[0], pair[1]));
        Application application = new Application(words[1], settings, new CountDownLatch(1));
        Application.Step close = switch (application.text("kind")) {
            case "lite-pull", "assign" -> Remoting.litePull(application);
            case "spring" -> Spring.listener(application);
            case "grpc-push", "fifo" -> Grpc.push(application);
            case "simple" -> Grpc.simple(application);
            case "lite" -> Grpc.lite(application);
            default -> Remoting.push(application);
        };
        RUNNING.put(words[1], new Running(application, close));
        application.report("started -");
    }
}
