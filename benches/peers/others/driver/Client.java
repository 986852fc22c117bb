import java.util.concurrent.CompletableFuture;

/** A producer of one system. Its consumer, if it has one, passes each body to the listener that it was created with. */
interface Client {
    /** Sends one message. It may block until the acknowledgement. */
    CompletableFuture<?> send(byte[] body) throws Exception;

    /** Sends a batch to one queue, and waits for its acknowledgement. */
    default void sendBatch(byte[] body, int count) throws Exception {
        throw new UnsupportedOperationException("this client sends no batches");
    }
}
