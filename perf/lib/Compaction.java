import java.io.DataInputStream;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.zip.CRC32C;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.ByteUtils;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.apache.kafka.streams.state.Stores;

/**
 * The load and the reader of perf/compaction. An update has a number, from which its key and its value follow.
 *
 * <p>load HOST PORT KEYS FROM TO BATCH: writes those updates to the changelog. It builds the batches itself, which takes a
 * tenth of a producer's time.
 *
 * <p>restore HOST PORT KEYS TO: has Kafka Streams restore a store from the changelog, and prints the seconds that this took
 * and the number of keys that have the value of their last update.
 */
class Compaction {
    static final String CHANGELOG = "perf-state-changelog";
    static final int KEY_BYTES = 8, VALUE_BYTES = 100;
    /** Values are cut from this, so they do not compress. */
    static final byte[] NOISE = new byte[1 << 22];

    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        new Random(1).nextBytes(NOISE);
        int[] numbers = Arrays.stream(arguments).skip(2).mapToInt(Integer::parseInt).toArray();
        if (arguments[0].equals("load")) {
            load(new Socket(arguments[1], numbers[0]), numbers[1], numbers[2], numbers[3], numbers[4]);
        } else {
            restore(arguments[1] + ":" + numbers[0], numbers[1], numbers[2]);
        }
    }

    /** The first updates bring every key, and the others are spread at random. */
    static int keyOf(int update, int keys) {
        long mixed = update * 0x9e3779b97f4a7c15L;
        mixed = (mixed ^ mixed >>> 30) * 0xbf58476d1ce4e5b9L;
        return update < keys ? update : (int) Long.remainderUnsigned(mixed ^ mixed >>> 27, keys);
    }

    static ByteBuffer putValue(ByteBuffer out, int update) {
        int rest = VALUE_BYTES - Integer.BYTES;
        return out.putInt(update).put(NOISE, (int) ((long) update * rest % (NOISE.length - rest)), rest);
    }

    static void load(Socket socket, int keys, int from, int to, int batchRecords) throws Exception {
        socket.setTcpNoDelay(true);
        var answers = new DataInputStream(socket.getInputStream());
        var out = ByteBuffer.allocate(200 + batchRecords * (KEY_BYTES + VALUE_BYTES + 16));
        for (int first = from; first < to; first += batchRecords) {
            // Produce, version 3: no client id, no transactional id, acks from all, one topic, partition 0.
            out.clear().putInt(0).putShort((short) 0).putShort((short) 3).putInt(0).putInt(-1).putShort((short) -1);
            out.putInt(60_000).putInt(1).putShort((short) CHANGELOG.length()).put(CHANGELOG.getBytes()).putInt(1).putInt(0);
            int sizeAt = out.position();
            putBatch(out.putInt(0), keys, first, Math.min(batchRecords, to - first));
            out.putInt(sizeAt, out.position() - sizeAt - 4).putInt(0, out.position() - 4);
            socket.getOutputStream().write(out.array(), 0, out.position());
            var answer = ByteBuffer.wrap(answers.readNBytes(answers.readInt())).position(18 + CHANGELOG.length());
            short code = answer.getShort();
            if (code != 0 || answer.getLong() != first) {
                throw new IllegalStateException("update " + first + " is not at its offset; the error code is " + code);
            }
        }
    }

    static void putBatch(ByteBuffer out, int keys, int first, int count) {
        int start = out.position();
        long now = System.currentTimeMillis();
        out.putLong(0).putInt(0).putInt(-1).put((byte) 2).putInt(0).putShort((short) 0).putInt(count - 1);
        out.putLong(now).putLong(now).putLong(-1).putShort((short) -1).putInt(-1).putInt(count);
        for (int delta = 0; delta < count; delta++) {
            int lengths = ByteUtils.sizeOfVarint(KEY_BYTES) + ByteUtils.sizeOfVarint(VALUE_BYTES);
            ByteUtils.writeVarint(3 + ByteUtils.sizeOfVarint(delta) + lengths + KEY_BYTES + VALUE_BYTES, out);
            ByteUtils.writeVarint(delta, out.putShort((short) 0));
            ByteUtils.writeVarint(KEY_BYTES, out);
            ByteUtils.writeVarint(VALUE_BYTES, out.putLong(keyOf(first + delta, keys)));
            putValue(out, first + delta).put((byte) 0);
        }
        var checksum = new CRC32C();
        checksum.update(out.array(), start + 21, out.position() - start - 21);
        out.putInt(start + 8, out.position() - start - 12).putInt(start + 17, (int) checksum.getValue());
    }

    static void restore(String address, int keys, int updates) throws Exception {
        var config = new Properties();
        config.putAll(Map.of("application.id", "perf", "bootstrap.servers", address));
        config.put("state.dir", System.getProperty("java.io.tmpdir"));
        var builder = new StreamsBuilder();
        builder.table("input", Consumed.with(Serdes.Long(), Serdes.ByteArray()),
            Materialized.as(Stores.inMemoryKeyValueStore("state")));
        var streams = new KafkaStreams(builder.build(), config);
        long began = System.nanoTime();
        streams.start();
        while (streams.state() != KafkaStreams.State.RUNNING) {
            if (!streams.state().isRunningOrRebalancing() || System.nanoTime() - began > 120e9) {
                System.err.println("Kafka Streams is " + streams.state());
                Runtime.getRuntime().halt(1);
            }
            Thread.sleep(10);
        }
        double seconds = (System.nanoTime() - began) / 1e9;
        var type = QueryableStoreTypes.<Long, byte[]>keyValueStore();
        var store = streams.store(StoreQueryParameters.fromNameAndType("state", type));
        int[] last = new int[keys];
        for (int update = 0; update < updates; update++) {
            last[keyOf(update, keys)] = update;
        }
        int right = 0;
        for (int key = 0; key < keys; key++) {
            right += Arrays.equals(store.get((long) key), putValue(ByteBuffer.allocate(VALUE_BYTES), last[key]).array()) ? 1 : 0;
        }
        System.out.println(seconds + " " + right);
        streams.close();
    }
}
