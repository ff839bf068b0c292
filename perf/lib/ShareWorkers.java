import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Share consumers with empty jobs, and a producer that stays ahead of them. Runs until it is stopped, and keeps printing how
 * many acks the server has confirmed. Arguments: ADDRESS TOPIC WORKERS RECORDS_PER_POLL.
 */
public class ShareWorkers {
    static final int BACKLOG = 10_000;
    static final byte[] JOB = new byte[128];
    static final AtomicLong confirmed = new AtomicLong();

    public static void main(String[] words) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        String address = words[0], topic = words[1];
        int records = Integer.parseInt(words[3]);
        for (int worker = 0; worker < Integer.parseInt(words[2]); worker++) {
            new Thread(() -> work(address, topic, records)).start();
        }
        var producer = new KafkaProducer<>(
            Map.<String, Object>of("bootstrap.servers", address), new ByteArraySerializer(), new ByteArraySerializer());
        // A new group starts at the end.
        while (confirmed.get() == 0) {
            producer.send(new ProducerRecord<>(topic, JOB)).get();
            Thread.sleep(100);
        }
        for (long sent = 0; ; Thread.sleep(10)) {
            for (long goal = confirmed.get() + BACKLOG; sent + BACKLOG / 10 < goal; ) {
                for (int job = 0; job < BACKLOG / 10; job++, sent++) {
                    producer.send(new ProducerRecord<>(topic, JOB));
                }
            }
            System.out.println("confirmed " + confirmed);
        }
    }

    static void work(String address, String topic, int records) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", address, "group.id", topic, "max.poll.records", records, "share.acquire.mode", "record_limit");
        var consumer = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.setAcknowledgementCommitCallback((offsets, error) -> {
            if (error != null) {
                fail(error);
            }
            offsets.values().forEach(acked -> confirmed.addAndGet(acked.size()));
        });
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1));
        }
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        System.exit(1);
    }
}
