import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** kafka-clients as the member of a share group that ../README.md describes. */
public class ShareMember {
    static final Map<String, AcknowledgeType> ACKS = Map.of("release", AcknowledgeType.RELEASE, "reject", AcknowledgeType.REJECT);

    public static void main(String[] words) throws Exception {
        var config = Client.config();
        config.put("group.id", words[1]);
        config.put("share.acknowledgement.mode", "explicit");
        config.put("max.poll.records", System.getenv().getOrDefault("KAFKA_POLL_RECORDS", "500"));
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(words[0]));
            var inputEnded = CompletableFuture.runAsync(Member::readInput);
            while (!inputEnded.isDone()) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    Member.report("read", List.of(record.value()));
                    consumer.acknowledge(record, ACKS.getOrDefault(record.value(), AcknowledgeType.ACCEPT));
                }
            }
        }
    }
}
