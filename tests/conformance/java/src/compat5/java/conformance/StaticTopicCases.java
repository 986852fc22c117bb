package conformance;

import static conformance.Kit.eq;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.statictopic.LogicQueueMappingItem;
import org.apache.rocketmq.remoting.protocol.statictopic.TopicConfigAndQueueMapping;
import org.apache.rocketmq.remoting.protocol.statictopic.TopicQueueMappingDetail;

/** Static topics whose logical queues differ from their physical ones, even in a single broker group. */
final class StaticTopicCases {
    static void addTo(Suite s) {
        s.add("static.send-consume", StaticTopicCases::sendAndConsume);
        s.add("static.grow", StaticTopicCases::grow);
    }

    /** Maps logical queue i to physical[i] in the first group. */
    private static void put(Kit k, String topic, long epoch, int... physical) throws Exception {
        String group = k.masters().keySet().iterator().next();
        var detail = new TopicQueueMappingDetail(topic, physical.length, group, epoch);
        for (int i = 0; i < physical.length; i++) {
            detail.getHostedQueues().put(i, List.of(new LogicQueueMappingItem(0, physical[i], group, 0, 0, -1, -1, -1)));
        }
        var config = new TopicConfig(topic, physical.length, physical.length);
        Kit.idempotent(() -> k.admin().createStaticTopic(k.master(), "TBW102", config, detail, false));
        Kit.until(10_000, "mapping in the route of " + topic, () -> k.hasRoute(topic)
            && k.admin().examineTopicRouteInfo(topic).getTopicQueueMappingByBroker().get(group).getEpoch() == epoch);
    }

    private static MessageQueue logical(String topic, int id) {
        return new MessageQueue(topic, "__syslo__global__", id);
    }

    private static void sendAndConsume(Kit k) throws Exception {
        String topic = k.name("t");
        put(k, topic, 1000, 1, 2, 0);
        var producer = k.producer();
        var queues = producer.fetchPublishMessageQueues(topic);
        eq(List.of(logical(topic, 0), logical(topic, 1), logical(topic, 2)), queues, "queues");
        List<String> sent = new ArrayList<>();
        for (MessageQueue queue : queues) {
            for (int offset = 0; offset <= queue.getQueueId(); offset++) {
                String body = queue.getQueueId() + ":" + offset;
                // A selector, unlike a send to a given queue, loads the route before it resolves the logical queue.
                var result = k.ok(producer.send(Kit.msg(topic, null, body), (all, message, arg) -> queue, null));
                eq(body, result.getMessageQueue().getQueueId() + ":" + result.getQueueOffset(), "queue and offset of a send");
                sent.add(body);
            }
        }
        String group = k.group();
        Sink sink = new Sink();
        var consumer = k.newPush(group);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener(sink.orderly());
        consumer.start();
        sink.exactly(sent, 30_000);
        for (var message : sink.all()) {
            eq(Kit.text(message), message.getQueueId() + ":" + message.getQueueOffset(), "queue and offset of a delivery");
        }
        // The client's first periodic commit is due after 10 s.
        consumer.shutdown();
        k.awaitCommitted(group, topic, sent.size());
        var progress = k.admin().examineConsumeStats(group).getOffsetTable();
        var stats = k.admin().examineTopicStats(topic).getOffsetTable();
        for (MessageQueue queue : queues) {
            eq(queue.getQueueId() + 1, progress.get(queue).getConsumerOffset(), "committed offset of " + queue);
            eq(queue.getQueueId() + 1, stats.get(queue).getMaxOffset(), "end of " + queue);
        }
    }

    private static void grow(Kit k) throws Exception {
        String topic = k.name("t");
        put(k, topic, 1000, 1, 0);
        Map<String, String> third = Map.of("topic", topic, "queueId", "2");
        eq(501, k.raw(k.master(), 30, third, null).getCode(), "code for a queue that is not hosted");
        put(k, topic, 2000, 1, 0, 2);
        eq(0, k.raw(k.master(), 30, third, null).getCode(), "code for the new queue");
        Kit.fails("an older epoch", () -> put(k, topic, 1000, 1, 0, 2), 1);
        var detail = ((TopicConfigAndQueueMapping) k.admin().examineTopicConfig(k.master(), topic)).getMappingDetail();
        eq(2000, detail.getEpoch(), "epoch");
        eq(Map.of(0, 1, 1, 0, 2, 2), TopicQueueMappingDetail.buildIdMap(detail, 0), "physical queues");
    }
}
