import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Measures transactions for each line of input, as Tools.java runs a tool. The line is ADDRESS TOPIC PARTITIONS RECORDS
 * PRODUCERS SECONDS. Each producer has the client's defaults, and commits one transaction after another.
 */
class Transactions {
    static final int RECORD_BYTES = 100;
    static final long WARM_UP_NS = 500_000_000;

    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; System.out.println("== done")) {
            String[] words = line.split(" ");
            var load = new Load(words[0], words[1], Integer.parseInt(words[2]), Integer.parseInt(words[3]));
            try {
                System.out.println(load.measure(Integer.parseInt(words[4]), Double.parseDouble(words[5])));
            } catch (Exception error) {
                error.printStackTrace(System.out);
            }
        }
    }

    record Commit(long endedNs, long tookNs) {}

    record Load(String address, String topic, int partitions, int records) {
        /** The figures as JSON. `transactions` counts those of the warm-up too. */
        String measure(int count, double seconds) throws Exception {
            var producers = IntStream.range(0, count).mapToObj(this::newProducer).toList();
            var threads = Executors.newCachedThreadPool();
            try {
                producers.forEach(KafkaProducer::initTransactions);
                long fromNs = System.nanoTime() + WARM_UP_NS, untilNs = fromNs + (long) (seconds * 1e9);
                var loops = producers.stream().<Callable<List<Commit>>>map(producer -> () -> loop(producer, untilNs));
                var commits = new ArrayList<Commit>();
                for (var loop : threads.invokeAll(loops.toList())) {
                    commits.addAll(loop.get());
                }
                var timesMs = commits.stream()
                    .filter(commit -> fromNs <= commit.endedNs && commit.endedNs < untilNs)
                    .mapToDouble(commit -> commit.tookNs / 1e6).sorted().toArray();
                return "{\"transactions\": %s, \"transactions_per_s\": %s, \"commit_p50_ms\": %s, \"commit_p99_ms\": %s}"
                    .formatted(commits.size(), timesMs.length / seconds, timesMs[timesMs.length / 2],
                        timesMs[timesMs.length * 99 / 100]);
            } finally {
                threads.shutdown();
                producers.forEach(KafkaProducer::close);
            }
        }

        KafkaProducer<byte[], byte[]> newProducer(int number) {
            Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", topic + "-" + number);
            return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        }

        /** A commit also sends the records that still linger in the producer, and fails if any record has failed. */
        List<Commit> loop(KafkaProducer<byte[], byte[]> producer, long untilNs) {
            var commits = new ArrayList<Commit>();
            var value = new byte[RECORD_BYTES];
            while (System.nanoTime() < untilNs) {
                producer.beginTransaction();
                for (int number = 0; number < records; number++) {
                    ThreadLocalRandom.current().nextBytes(value);
                    producer.send(new ProducerRecord<>(topic, number % partitions, null, value));
                }
                long startedNs = System.nanoTime();
                producer.commitTransaction();
                long endedNs = System.nanoTime();
                commits.add(new Commit(endedNs, endedNs - startedNs));
            }
            return commits;
        }
    }
}
