import static java.lang.Integer.parseInt;
import static java.lang.System.getenv;

import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.InputStreamReader;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.IntStream;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.NameCallback;
import javax.security.auth.callback.PasswordCallback;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.admin.AdminClient;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.AppInfoParser;

/** kafka-clients behind the command line of ../README.md. Only `copy` needs a version after 2.1. */
public class Client {
    public static void main(String[] words) throws Exception {
        switch (words[0]) {
            case "create" -> create(words[1], parseInt(words[2]));
            case "produce" -> produce(words[1]);
            case "read" -> read(words[1], parseInt(words[2]), parseInt(words[3]));
            case "consume" -> consume(words[1], words[2], parseInt(words[3]));
            case "copy" -> copy(words[1], words[2], words[3], parseInt(words[4]), words[5].split(","));
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        }
    }

    static Properties config() throws Exception {
        var config = new Properties();
        config.put("bootstrap.servers", getenv("KAFKA_BOOTSTRAP"));
        config.put("compression.type", getenv().getOrDefault("KAFKA_CODEC", "none"));
        if (getenv("KAFKA_GROUP_PROTOCOL") != null) {
            config.put("group.protocol", getenv("KAFKA_GROUP_PROTOCOL"));
        }
        if (getenv("KAFKA_IN_FLIGHT") != null) {
            config.put("max.in.flight.requests.per.connection", getenv("KAFKA_IN_FLIGHT"));
        }
        if (getenv("KAFKA_CA") != null) {
            config.put("security.protocol", "SASL_SSL");
            var mechanism = getenv().getOrDefault("KAFKA_MECHANISM", "PLAIN");
            var module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            config.put("sasl.mechanism", mechanism);
            config.put("sasl.jaas.config", "org.apache.kafka.common.security." + module + " required "
                + "username=\"%s\" password=\"%s\";".formatted(getenv("KAFKA_USERNAME"), getenv("KAFKA_PASSWORD")));
            config.put("ssl.truststore.location", trustStore(getenv("KAFKA_CA")));
            if (AppInfoParser.getVersion().matches("[23]\\..*")) {
                config.put("sasl.client.callback.handler.class", Credentials.class);
            }
        }
        return config;
    }

    /** For kafka-clients 2.1 and 3.6. Their own handler calls `Subject.getSubject`, which throws on Java 25. */
    public static class Credentials implements AuthenticateCallbackHandler {
        @Override
        public void handle(Callback[] callbacks) {
            for (var callback : callbacks) {
                switch (callback) {
                    case NameCallback name -> name.setName(getenv("KAFKA_USERNAME"));
                    case PasswordCallback password -> password.setPassword(getenv("KAFKA_PASSWORD").toCharArray());
                    default -> {}
                }
            }
        }

        @Override
        public void configure(Map<String, ?> config, String mechanism, List<AppConfigurationEntry> entries) {}

        @Override
        public void close() {}
    }

    /** Writes a trust store beside a PEM file, which old clients cannot read, and returns its path. */
    static String trustStore(String pem) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null);
        try (var input = new FileInputStream(pem); var output = new FileOutputStream(pem + ".jks")) {
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(input));
            store.store(output, new char[0]);
        }
        return pem + ".jks";
    }

    static void create(String topic, int partitions) throws Exception {
        try (var admin = AdminClient.create(config())) {
            admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all().get();
        }
    }

    static void produce(String topic) throws Exception {
        try (var producer = new KafkaProducer<>(config(), new StringSerializer(), new StringSerializer())) {
            var deliveries = new BufferedReader(new InputStreamReader(System.in)).lines().map(line -> {
                var fields = line.split(" ");
                var record = new ProducerRecord<>(topic, fields[0], fields[1]);
                record.headers().add("origin", "test".getBytes());
                return producer.send(record);
            });
            for (var delivery : deliveries.toList()) {
                delivery.get();
            }
        }
    }

    static void read(String topic, int partitions, int count) throws Exception {
        try (var consumer = new KafkaConsumer<>(config(), new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(IntStream.range(0, partitions).mapToObj(n -> new TopicPartition(topic, n)).toList());
            consumer.seekToBeginning(consumer.assignment());
            while (count > 0) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    var line = record.partition() + " " + record.offset() + " " + record.key() + " " + record.value();
                    for (var header : record.headers()) {
                        line += " " + header.key() + "=" + new String(header.value());
                    }
                    System.out.println(line);
                    count--;
                }
            }
        }
    }

    static void consume(String topic, String group, int count) throws Exception {
        var config = config();
        config.put("group.id", group);
        config.put("auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (count > 0) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(record.value());
                    count--;
                }
            }
            consumer.commitSync();
        }
    }

    static void copy(String topic, String group, String output, int partitions, String[] ends) throws Exception {
        var config = config();
        config.putAll(Map.of(
            "group.id", group, "auto.offset.reset", "earliest", "enable.auto.commit", false, "max.poll.records", 1,
            "isolation.level", "read_committed", "transactional.id", group));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
             var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of(topic));
            for (var end : ends) {
                var record = consumer.poll(Duration.ofMinutes(1)).iterator().next();
                var source = new TopicPartition(topic, record.partition());
                producer.beginTransaction();
                for (int partition = 0; partition < partitions; partition++) {
                    producer.send(new ProducerRecord<>(output, partition, null, record.value()));
                }
                producer.flush();
                var offsets = Map.of(source, new OffsetAndMetadata(record.offset() + 1));
                producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                if (end.equals("commit")) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                    consumer.seek(source, record.offset());
                }
            }
        }
    }
}
