import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Times two rebalances: all members join, and one leaves. Arguments: the address, the topic and the number of members.
 * Every partition needs a record. Each generation reads from the beginning.
 */
class Rebalance {
    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        int count = Integer.parseInt(arguments[2]);
        var members = Stream.generate(() -> new Member(arguments[0], arguments[1])).limit(count).toList();
        double joinMs = msUntilAllRead(members, () -> members.forEach(Thread::start));
        double leaveMs = msUntilAllRead(members.subList(1, count), members.get(0).consumer::wakeup);
        System.out.println("{\"join_ms\": " + joinMs + ", \"leave_ms\": " + leaveMs + "}");
        members.forEach(member -> member.consumer.wakeup());
    }

    /** The time from a change until all members have read in the same new generation. */
    static double msUntilAllRead(List<Member> members, Runnable change) throws InterruptedException {
        int before = members.get(0).lastReadGeneration;
        long startedNs = System.nanoTime();
        change.run();
        while (true) {
            var generations = members.stream().mapToInt(member -> member.lastReadGeneration).summaryStatistics();
            if (generations.getMin() > before && generations.getMin() == generations.getMax()) {
                return (System.nanoTime() - startedNs) / 1e6;
            }
            Thread.sleep(1);
        }
    }

    static class Member extends Thread implements ConsumerRebalanceListener {
        final KafkaConsumer<byte[], byte[]> consumer;
        volatile int lastReadGeneration;

        Member(String address, String topic) {
            // With the default heartbeat and fetch wait, the result would show little but these two timers.
            Map<String, Object> settings = Map.of(
                "bootstrap.servers", address, "group.id", topic, "enable.auto.commit", false,
                "heartbeat.interval.ms", 100, "fetch.max.wait.ms", 100);
            consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.subscribe(List.of(topic), this);
        }

        public void run() {
            try {
                while (true) {
                    if (!consumer.poll(Duration.ofMinutes(1)).isEmpty()) {
                        lastReadGeneration = consumer.groupMetadata().generationId();
                    }
                }
            } catch (WakeupException stop) {
                consumer.close();
            }
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            partitions.forEach(partition -> consumer.seek(partition, 0));
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}
    }
}
