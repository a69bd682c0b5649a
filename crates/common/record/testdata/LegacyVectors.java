// Writes the messages of kafka-legacy-messages.txt with Apache Kafka's own classes (kafka-clients 4.4.0).
//
//   java -cp 'LIBS/*' LegacyVectors.java > kafka-legacy-messages.txt
//
// LIBS contains kafka-clients and its codecs. Each line has a name and a message set in base64. Every set has records at
// the offsets 100, 101 and 105, as compaction leaves them.

import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.List;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.MemoryRecordsBuilder;

public final class LegacyVectors {
    private static final long NOW = 1_700_000_000_000L;

    public static void main(String[] args) {
        for (String codec : List.of("none", "gzip", "snappy", "lz4")) {
            emit("v0-notime-" + codec, 0, codec, TimestampType.CREATE_TIME);
            emit("v1-createtime-" + codec, 1, codec, TimestampType.CREATE_TIME);
            emit("v1-appendtime-" + codec, 1, codec, TimestampType.LOG_APPEND_TIME);
        }
    }

    private static void emit(String name, int magic, String codec, TimestampType type) {
        MemoryRecordsBuilder builder = MemoryRecords.builder(
            ByteBuffer.allocate(1024), (byte) magic, Compression.of(codec).build(), type, 100, NOW + 9);
        builder.appendWithOffset(100, NOW + 2, "key".getBytes(), "value".getBytes());
        builder.appendWithOffset(101, NOW, null, new byte[0]);
        builder.appendWithOffset(105, NOW + 1, "deleted".getBytes(), null);

        ByteBuffer buffer = builder.build().buffer();
        byte[] bytes = new byte[buffer.remaining()];
        buffer.get(bytes);
        System.out.println(name + " " + Base64.getEncoder().withoutPadding().encodeToString(bytes));
    }
}
