import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.common.message.MessageClientIDSetter;

/** One blocking socket with one send in flight, so that no client library adds its threads to the latency. */
final class WireClient {
    private static final int QUEUES = 8;

    private final Socket socket;
    private final DataInputStream input;
    private int sent;

    private WireClient(String address) throws IOException {
        String[] parts = address.split(":");
        socket = new Socket(parts[0], Integer.parseInt(parts[1]));
        socket.setTcpNoDelay(true);
        socket.setSoTimeout(10_000);
        input = new DataInputStream(new BufferedInputStream(socket.getInputStream()));
    }

    static Client remoting(String broker, String topic) throws IOException {
        WireClient wire = new WireClient(broker);
        return body -> {
            String header = "{\"code\":310,\"extFields\":{\"a\":\"paced\",\"b\":\"" + topic + "\",\"c\":\"TBW102\",\"d\":\"4\",\"e\":\""
                + wire.sent % QUEUES + "\",\"f\":\"0\",\"g\":\"" + System.currentTimeMillis() + "\",\"h\":\"0\",\"i\":\"UNIQ_KEY\\u0001"
                + MessageClientIDSetter.createUniqID() + "\\u0002WAIT\\u0001true\\u0002\"},\"flag\":0,\"language\":\"JAVA\",\"opaque\":"
                + wire.sent++ + ",\"version\":475}";
            int length = 4 + header.length() + body.length;
            wire.write(ByteBuffer.allocate(4 + length).putInt(length).putInt(header.length()).put(header.getBytes(ISO_8859_1)).put(body).array());
            return result(new String(wire.input.readNBytes(wire.input.readInt()), ISO_8859_1), "\"code\":0,");
        };
    }

    static Client nats(String server, String subject) throws IOException {
        WireClient wire = new WireClient(server);
        wire.write("CONNECT {\"verbose\":false}\r\nSUB reply 1\r\n".getBytes(ISO_8859_1));
        return body -> {
            wire.write(("PUB " + subject + " reply " + body.length + "\r\n" + new String(body, ISO_8859_1) + "\r\n").getBytes(ISO_8859_1));
            for (String line = wire.line(); !line.startsWith("MSG"); line = wire.line()) {
                if (line.startsWith("PING")) {
                    wire.write("PONG\r\n".getBytes(ISO_8859_1));
                }
            }
            return result(wire.line(), "{\"stream\":");
        };
    }

    private static CompletableFuture<?> result(String response, String success) {
        return response.contains(success) ? CompletableFuture.completedFuture(null) : CompletableFuture.failedFuture(new IOException(response));
    }

    private void write(byte[] bytes) throws IOException {
        socket.getOutputStream().write(bytes);
    }

    private String line() throws IOException {
        StringBuilder line = new StringBuilder();
        for (int next = input.readUnsignedByte(); next != '\n'; next = input.readUnsignedByte()) {
            line.append((char) next);
        }
        return line.toString();
    }
}
