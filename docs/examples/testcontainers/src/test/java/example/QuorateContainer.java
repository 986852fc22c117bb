package example;

import com.github.dockerjava.api.command.InspectContainerResponse;
import java.io.IOException;
import java.io.UncheckedIOException;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.wait.strategy.Wait;

/** A name server and one broker, on ports that Docker chooses. */
// javac warns about the inherited close().
@SuppressWarnings("try")
final class QuorateContainer extends GenericContainer<QuorateContainer> {
    QuorateContainer() {
        super("quorate");
        withCommand("quorate up --replicas 1 --host 0.0.0.0");
        withExposedPorts(9876, 10911);
        waitingFor(Wait.forLogMessage("Ctrl-C.*\\n", 1));
    }

    @Override
    protected void containerIsStarted(InspectContainerResponse container) {
        mqadmin("updateBrokerConfig -k advertisedAddress -v " + address(10911));
    }

    String nameServer() {
        return address(9876);
    }

    void createTopic(String topic) {
        mqadmin("updateTopic -t " + topic);
    }

    private String address(int port) {
        return getHost() + ":" + getMappedPort(port);
    }

    /** The advertised address is unreachable inside the container, so the command names the broker. */
    private void mqadmin(String arguments) {
        try {
            ExecResult result = execInContainer(("mqadmin " + arguments + " -b 127.0.0.1:10911 -n 127.0.0.1:9876").split(" "));
            if (result.getExitCode() != 0) {
                throw new IllegalStateException("mqadmin " + arguments + " failed: " + result.getStderr());
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new IllegalStateException(error);
        }
    }
}
