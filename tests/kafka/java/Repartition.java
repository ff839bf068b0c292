import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Repartitioned;

/**
 * Repartition BOOTSTRAP TOPIC STATE_DIRECTORY: sends the records of a topic through the repartition topic
 * "shuffle-by-value-repartition", until it is killed.
 */
public class Repartition {
    public static void main(String[] arguments) {
        var config = new Properties();
        config.putAll(Map.of(
            "application.id", "shuffle",
            "bootstrap.servers", arguments[0],
            "state.dir", arguments[2],
            "repartition.purge.interval.ms", "3000",
            // Streams only purges after a commit, by default every 30 seconds.
            "commit.interval.ms", "1000"));
        var bytes = Serdes.ByteArray();
        var builder = new StreamsBuilder();
        builder.stream(arguments[1], Consumed.with(bytes, bytes))
            .selectKey((key, value) -> new byte[] {value[0]})
            .repartition(Repartitioned.with(bytes, bytes).withName("by-value"))
            .foreach((key, value) -> {});
        new KafkaStreams(builder.build(), config).start();
    }
}
