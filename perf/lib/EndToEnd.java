import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Times records from when they are due at a producer until a member of a group has them. It does so for each line of input,
 * as Tools.java runs a tool. The line is ADDRESS TOPIC RECORDS_PER_S WARM_UP_RECORDS RECORDS.
 */
class EndToEnd {
    static final int RECORD_BYTES = 1000;
    static final long TICK_NS = 1_000_000;
    static final Duration TIMEOUT = Duration.ofSeconds(60);

    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; System.out.println("== done")) {
            String[] words = line.split(" ");
            int[] numbers = Arrays.stream(words).skip(2).mapToInt(Integer::parseInt).toArray();
            try {
                System.out.println(new Load(words[0], words[1], numbers[0], numbers[1], numbers[2]).measure());
            } catch (Exception error) {
                error.printStackTrace(System.out);
            }
        }
    }

    /** `records` includes those of the warm-up. */
    record Load(String address, String topic, int recordsPerS, int warmUpRecords, int records) {
        /** The figures as JSON. */
        String measure() {
            Map<String, Object> writing = Map.of("bootstrap.servers", address, "linger.ms", 1, "batch.size", 128 << 10);
            Map<String, Object> reading = Map.of("bootstrap.servers", address, "group.id", topic, "auto.commit.interval.ms", 100);
            var latenciesNs = new long[records];
            try (var producer = new KafkaProducer<>(writing, new ByteArraySerializer(), new ByteArraySerializer());
                var consumer = new KafkaConsumer<>(reading, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                join(consumer);
                producer.partitionsFor(topic);
                // Otherwise a collection would copy the array during the measurement.
                System.gc();
                long startNs = System.nanoTime();
                var failure = new CompletableFuture<Void>();
                new Thread(() -> produce(producer, startNs, failure)).start();
                consume(consumer, startNs, latenciesNs, failure);
                double seconds = (System.nanoTime() - startNs) / 1e9;
                var commits = consumer.committed(consumer.assignment()).values();
                check(commits.stream().allMatch(commit -> commit != null && commit.offset() > 0), "the group has not committed");
                var timesMs = Arrays.stream(latenciesNs, warmUpRecords, records).mapToDouble(ns -> ns / 1e6).sorted().toArray();
                int last = timesMs.length - 1;
                return "{\"records_per_s\": %s, \"p50_ms\": %s, \"p99_ms\": %s, \"p999_ms\": %s, \"max_ms\": %s}".formatted(
                    records / seconds, timesMs[last / 2], timesMs[last - last / 100], timesMs[last - last / 1000], timesMs[last]);
            }
        }

        void join(KafkaConsumer<byte[], byte[]> consumer) {
            consumer.subscribe(List.of(topic));
            long untilNs = System.nanoTime() + TIMEOUT.toNanos();
            while (consumer.assignment().isEmpty()) {
                check(System.nanoTime() < untilNs, "the consumer got no partitions");
                consumer.poll(Duration.ofMillis(100));
            }
            consumer.assignment().forEach(consumer::position);
        }

        /** The records of a tick are due together, so that the producer wakes only once for them. */
        long dueNs(int number) {
            return number * 1_000_000_000L / recordsPerS / TICK_NS * TICK_NS;
        }

        void produce(KafkaProducer<byte[], byte[]> producer, long startNs, CompletableFuture<Void> failure) {
            var value = ByteBuffer.allocate(RECORD_BYTES);
            Callback onResponse = (metadata, error) -> {
                if (error != null) {
                    failure.completeExceptionally(error);
                }
            };
            try {
                for (int number = 0; number < records; number++) {
                    for (value.clear().putLong(number); value.hasRemaining();) {
                        value.putLong(ThreadLocalRandom.current().nextLong());
                    }
                    for (long leftNs; (leftNs = startNs + dueNs(number) - System.nanoTime()) > 0;) {
                        LockSupport.parkNanos(leftNs);
                    }
                    producer.send(new ProducerRecord<>(topic, value.array()), onResponse);
                }
            } catch (RuntimeException error) {
                failure.completeExceptionally(error);
            }
        }

        /** Fails if the producer does, or unless each record arrives once and in its partition's order. */
        void consume(KafkaConsumer<byte[], byte[]> consumer, long startNs, long[] latenciesNs, CompletableFuture<Void> failure) {
            var lastNumbers = new HashMap<Integer, Integer>();
            for (int left = records; left > 0;) {
                var polled = consumer.poll(TIMEOUT);
                long nowNs = System.nanoTime() - startNs;
                failure.getNow(null);
                check(!polled.isEmpty(), "records are missing: lost, or removed by retention before the consumer came to them");
                for (var record : polled) {
                    int number = (int) ByteBuffer.wrap(record.value()).getLong();
                    Integer before = lastNumbers.put(record.partition(), number);
                    check(before == null || before < number, "a record came twice or out of order");
                    latenciesNs[number] = nowNs - dueNs(number);
                }
                left -= polled.count();
            }
        }
    }

    static void check(boolean holds, String otherwise) {
        if (!holds) {
            throw new IllegalStateException(otherwise);
        }
    }
}
