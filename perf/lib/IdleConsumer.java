import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Waits at the end of every partition of a topic, without a consumer group. Arguments: the address and the topic. */
class IdleConsumer {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = consumer.partitionsFor(arguments[1]).stream()
            .map(info -> new TopicPartition(info.topic(), info.partition()))
            .toList();
        consumer.assign(partitions);
        for (var partition : partitions) {
            // The same words as kcat's.
            System.out.println("Reached end of topic " + partition + " at offset " + consumer.position(partition));
        }
        while (true) {
            consumer.poll(Duration.ofMinutes(1));
        }
    }
}
