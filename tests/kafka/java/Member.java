import static java.lang.System.getenv;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** kafka-clients as the member of a group that ../README.md describes. */
public class Member implements ConsumerRebalanceListener {
    static final Duration COMMIT_TIMEOUT = Duration.ofSeconds(5);
    static final ObjectMapper JSON = new ObjectMapper();

    final KafkaConsumer<String, String> consumer;
    boolean hasUncommitted;

    public static void main(String[] words) throws Exception {
        new Member(words[1], words[2]).run(words[0]);
    }

    Member(String group, String protocol) throws Exception {
        var config = Client.config();
        config.put("group.id", group);
        config.put("auto.offset.reset", "earliest");
        config.put("enable.auto.commit", false);
        config.put("metadata.max.age.ms", 2000);
        if (getenv("KAFKA_INSTANCE_ID") != null) {
            config.put("group.instance.id", getenv("KAFKA_INSTANCE_ID"));
        }
        switch (protocol) {
            case "consumer" -> config.put("group.protocol", "consumer");
            case "cooperative" -> config.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
            default -> {}
        }
        if (!protocol.equals("consumer")) {
            config.put("heartbeat.interval.ms", 300);
        }
        consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    void run(String topic) {
        if (topic.startsWith("^")) {
            consumer.subscribe(new SubscriptionPattern(topic), this);
        } else {
            consumer.subscribe(List.of(topic), this);
        }
        var inputEnded = CompletableFuture.runAsync(Member::readInput);
        while (!inputEnded.isDone()) {
            var values = new ArrayList<String>();
            consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
            if (!values.isEmpty()) {
                report("read", values);
            }
            // A commit that has failed is repeated here, even if nothing is new.
            hasUncommitted |= !values.isEmpty();
            commit();
        }
        consumer.close();
    }

    /** A commit fails during a rebalance or a failover. */
    void commit() {
        try {
            if (hasUncommitted) {
                consumer.commitSync(COMMIT_TIMEOUT);
                hasUncommitted = false;
            }
        } catch (KafkaException error) {
            System.err.println(error);
        }
    }

    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        reportPartitions("assigned", partitions);
    }

    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        commit();
        reportPartitions("revoked", partitions);
    }

    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        reportPartitions("lost", partitions);
    }

    static void reportPartitions(String kind, Collection<TopicPartition> partitions) {
        report(kind, partitions.stream().map(one -> List.of(one.topic(), one.partition())).toList());
    }

    static void report(String kind, List<?> values) {
        System.out.println(JSON.valueToTree(List.of(System.currentTimeMillis(), kind, values)));
    }

    static void readInput() {
        try {
            System.in.readAllBytes();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
