import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * One member leaves a group with `group.protocol=consumer`, while each partition gets a record at short intervals.
 * Arguments: the address, and the numbers of members, partitions and rounds. Prints a line of JSON for each round.
 */
class MemberLeaves {
    static final String NAME = "member-leaves";
    static final int RECORD_INTERVAL_MS = 50;
    static final int HEARTBEAT_INTERVAL_MS = 5000;
    static final int TIMEOUT_MS = 120_000;

    static final List<Partition> partitions = new ArrayList<>();
    static final AtomicInteger revoked = new AtomicInteger();

    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        var address = arguments[0];
        int count = Integer.parseInt(arguments[1]), width = Integer.parseInt(arguments[2]);
        try {
            startProducing(address, width);
            var members = new ArrayList<Member>();
            var random = new Random(1);
            for (int round = 0; round < Integer.parseInt(arguments[3]); round++) {
                while (members.size() < count) {
                    members.add(new Member(address));
                }
                waitUntil(() -> isBalanced(members));
                // The moment of the leave has nothing to do with those of the heartbeats.
                double restGapMs = longestGapMs(partitions, () -> sleep(1000 + random.nextInt(HEARTBEAT_INTERVAL_MS)));
                measure(members.remove(random.nextInt(count)), restGapMs);
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static void startProducing(String address, int width) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address);
        try (var admin = Admin.create(settings)) {
            admin.createTopics(List.of(new NewTopic(NAME, width, (short) 1))).all().get();
        }
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        while (partitions.size() < width) {
            partitions.add(new Partition());
        }
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
            for (int index = 0; index < width; index++) {
                producer.send(new ProducerRecord<>(NAME, index, null, new byte[100]));
            }
        }, 0, RECORD_INTERVAL_MS, TimeUnit.MILLISECONDS);
    }

    static boolean isBalanced(List<Member> members) {
        var sizes = members.stream().mapToInt(member -> member.share.size()).summaryStatistics();
        return sizes.getSum() == partitions.size() && sizes.getMax() - sizes.getMin() <= 1
            && members.stream().allMatch(member -> member.share.stream().allMatch(one -> one.reader == member));
    }

    /** The others are watched for a whole interval, so that each of them has heard of the leave. */
    static void measure(Member leaver, double restGapMs) {
        var own = List.copyOf(leaver.share);
        var others = partitions.stream().filter(partition -> !own.contains(partition)).toList();
        revoked.set(0);
        long leftNs = System.nanoTime();
        double gapMs = longestGapMs(others, () -> {
            leaver.isLeaving = true;
            sleep(HEARTBEAT_INTERVAL_MS + 500);
            waitUntil(() -> own.stream().allMatch(partition -> partition.reader != leaver));
        });
        double resumedMs = (own.stream().mapToLong(partition -> partition.takenNs).max().orElseThrow() - leftNs) / 1e6;
        System.out.println("{\"resumed_ms\": " + resumedMs + ", \"revoked\": " + revoked + ", \"gap_ms\": " + gapMs
            + ", \"rest_gap_ms\": " + restGapMs + "}");
    }

    /** The longest time for which one of these partitions was not read. */
    static double longestGapMs(List<Partition> watched, Runnable meanwhile) {
        watched.forEach(Partition::takeLongestGapNs);
        meanwhile.run();
        return watched.stream().mapToLong(Partition::takeLongestGapNs).max().orElseThrow() / 1e6;
    }

    static void waitUntil(BooleanSupplier condition) {
        for (int waitedMs = 0; !condition.getAsBoolean(); waitedMs += 10) {
            if (waitedMs > TIMEOUT_MS) {
                throw new IllegalStateException("the members do not read all partitions");
            }
            sleep(10);
        }
    }

    static void sleep(int ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    static class Partition {
        /** The member that has last read it, and when that read it first. */
        volatile Member reader;
        volatile long takenNs;
        private long readNs = System.nanoTime(), longestGapNs;

        synchronized void isReadBy(Member member) {
            long nowNs = System.nanoTime();
            longestGapNs = Math.max(longestGapNs, nowNs - readNs);
            readNs = nowNs;
            if (reader != member) {
                takenNs = nowNs;
                reader = member;
            }
        }

        synchronized long takeLongestGapNs() {
            long gapNs = Math.max(longestGapNs, System.nanoTime() - readNs);
            longestGapNs = 0;
            return gapNs;
        }
    }

    static class Member implements ConsumerRebalanceListener {
        final Set<Partition> share = ConcurrentHashMap.newKeySet();
        volatile boolean isLeaving;

        Member(String address) {
            new Thread(() -> read(address)).start();
        }

        void read(String address) {
            Map<String, Object> settings = Map.of(
                "bootstrap.servers", address, "group.id", NAME, "group.protocol", "consumer");
            var bytes = new ByteArrayDeserializer();
            try (var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
                consumer.subscribe(List.of(NAME), this);
                while (!isLeaving) {
                    consumer.poll(Duration.ofMillis(100)).partitions().forEach(one -> of(one).isReadBy(this));
                }
            }
        }

        public void onPartitionsAssigned(Collection<TopicPartition> added) {
            added.forEach(one -> share.add(of(one)));
        }

        public void onPartitionsRevoked(Collection<TopicPartition> removed) {
            removed.forEach(one -> share.remove(of(one)));
            revoked.addAndGet(isLeaving ? 0 : removed.size());
        }

        static Partition of(TopicPartition one) {
            return partitions.get(one.partition());
        }
    }
}
