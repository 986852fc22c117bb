import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Properties;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.streams.core.RocketMQStream;
import org.apache.rocketmq.streams.core.rstream.StreamBuilder;
import org.apache.rocketmq.streams.core.util.Pair;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** Counts the bodies of the topic Words, and sends each new count to the topic Counts. Arguments: name server, job ID. */
public final class WordCount {
    private WordCount() {
    }

    public static void main(String[] args) throws Exception {
        // The job exits if its first lookup takes 1 s, which loading the client's classes can exceed on a busy machine.
        DefaultMQAdminExt warmUp = new DefaultMQAdminExt(60_000);
        warmUp.setNamesrvAddr(args[0]);
        warmUp.start();
        warmUp.examineTopicStats("Words");
        warmUp.shutdown();

        StreamBuilder builder = new StreamBuilder(args[1]);
        builder.source("Words", body -> new Pair<Void, String>(null, new String(body, UTF_8)))
            .keyBy(word -> word)
            .count()
            .sink("Counts", (word, count) -> ("count:" + word + "=" + count).getBytes(UTF_8));
        Properties properties = new Properties();
        properties.put(MixAll.NAMESRV_ADDR_PROPERTY, args[0]);
        new RocketMQStream(builder.build(), properties).start();
    }
}
