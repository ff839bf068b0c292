import java.io.FileReader;
import java.io.IOException;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes.StringSerde;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * StreamsCount BOOTSTRAP INPUT OUTPUT STATE_DIRECTORY [PROPERTIES_FILE]: for each record "WORD NUMBER", writes "WORD
 * NUMBER COUNT" with the count of that word so far, until it is killed. The records pass a repartition topic, and each
 * start restores the counts from the changelog.
 */
public class StreamsCount {
    public static void main(String[] arguments) throws IOException {
        var config = new Properties();
        config.putAll(Map.of(
            "application.id", "count-" + arguments[1],
            "bootstrap.servers", arguments[0],
            "state.dir", arguments[3],
            "processing.guarantee", "exactly_once_v2",
            "default.key.serde", StringSerde.class,
            "default.value.serde", StringSerde.class,
            // The cache would leave out all but the last count of each transaction.
            "statestore.cache.max.bytes", 0,
            // By default the successor of a killed process waits for 45 seconds.
            "session.timeout.ms", 6000,
            "heartbeat.interval.ms", 1000));
        if (arguments.length > 4) {
            try (var file = new FileReader(arguments[4])) {
                config.load(file);
            }
        }
        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
            .groupBy((key, line) -> line.split(" ")[0])
            .aggregate(
                () -> "0",
                (word, line, last) -> line + " " + (Long.parseLong(last.substring(last.lastIndexOf(' ') + 1)) + 1),
                Materialized.as(Stores.inMemoryKeyValueStore("counts")))
            .toStream()
            .to(arguments[2]);
        var streams = new KafkaStreams(builder.build(), config);
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return null;
        });
        streams.start();
    }
}
