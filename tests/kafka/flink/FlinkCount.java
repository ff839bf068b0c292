import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

/**
 * FlinkCount BOOTSTRAP INPUT OUTPUT NAMING DIRECTORY [CHECKPOINT]: for each record "WORD NUMBER", writes "WORD NUMBER
 * COUNT" with the count of that word so far, until it is killed. NAMING is the sink's strategy for transactional ids.
 * Checkpoints go to DIRECTORY, and the job resumes from CHECKPOINT.
 */
public class FlinkCount {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], input = arguments[1], output = arguments[2], directory = arguments[4];
        var config = Configuration.fromMap(Map.of(
            "parallelism.default", "1",
            "rest.bind-address", "127.0.0.1",
            "execution.checkpointing.interval", "1s",
            "execution.checkpointing.dir", "file://" + directory,
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION"));
        if (arguments.length > 5) {
            config.setString("execution.state-recovery.path", "file://" + arguments[5]);
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics(input)
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var serializer = KafkaRecordSerializationSchema.<String>builder()
            .setTopic(output)
            .<String>setKeySerializationSchema(line -> word(line).getBytes())
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setRecordSerializer(serializer)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(output)
            .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[3]))
            // The default of an hour is above the limit of Queen, and of Apache Kafka.
            .setProperty("transaction.timeout.ms", "900000")
            .build();
        var environment = StreamExecutionEnvironment.getExecutionEnvironment(config);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
            .keyBy(FlinkCount::word)
            .map(new Count())
            .transform("stall", Types.STRING, new StallBeforeCommit(directory + "/stall"))
            .sinkTo(sink);
        environment.execute();
    }

    static String word(String line) {
        return line.split(" ")[0];
    }

    static class Count extends RichMapFunction<String, String> {
        @Override
        public String map(String line) throws Exception {
            var count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
            count.update(count.value() == null ? 1 : count.value() + 1);
            return line + " " + count.value();
        }
    }

    /**
     * While a file exists, stalls the sink's thread after the next checkpoint that has records. The checkpoint
     * completes, but the sink never hears of it. So only the job that resumes from it can commit its transaction.
     */
    static class StallBeforeCommit extends AbstractStreamOperator<String> implements OneInputStreamOperator<String, String> {
        final String file;
        boolean hasRecords;

        StallBeforeCommit(String file) {
            this.file = file;
        }

        @Override
        public void processElement(StreamRecord<String> record) {
            hasRecords = true;
            output.collect(record);
        }

        @Override
        public void snapshotState(StateSnapshotContext context) {
            if (hasRecords && Files.exists(Path.of(file))) {
                System.out.println("stalled after checkpoint " + context.getCheckpointId());
                var thread = getContainingTask().getMailboxExecutorFactory().createExecutor(0);
                thread.execute(() -> Thread.sleep(Long.MAX_VALUE), "stall");
            }
            hasRecords = false;
        }
    }
}
