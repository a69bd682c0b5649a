import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.kstream.WindowedSerdes;
import org.apache.kafka.streams.state.KeyValueStore;

/**
 * Kafka Streams versions of the applications in crates/clients/streams/examples/bench.
 * Arguments: BOOTSTRAP OPERATION APPLICATION GUARANTEE.
 */
public class Bench {
    public static void main(String[] args) {
        var text = Serdes.String();
        var builder = new StreamsBuilder();
        var isRestart = args[1].startsWith("bench-rows-");
        var records = builder.stream(isRestart ? args[1] : "bench-in", Consumed.with(text, text));
        var counts = Produced.with(text, Serdes.Long());
        switch (isRestart ? "count" : args[1]) {
            case "map" -> records.mapValues(value -> value.toUpperCase()).to("bench-out", Produced.with(text, text));
            case "count" -> records.groupByKey().count(Materialized.as("counts")).toStream().to("bench-out", counts);
            case "windowed" -> {
                var windows = TimeWindows.ofSizeWithNoGrace(Duration.ofSeconds(10));
                var keys = WindowedSerdes.timeWindowedSerdeFrom(String.class, 10_000);
                records.groupByKey().windowedBy(windows).count(Materialized.as("counts")).toStream()
                    .to("bench-out", Produced.with(keys, Serdes.Long()));
            }
            case "join" -> {
                var rows = builder.table("bench-table", Consumed.with(text, text),
                    Materialized.<String, String, KeyValueStore<Bytes, byte[]>>as("rows"));
                records.join(rows, (left, right) -> left + right).to("bench-out", Produced.with(text, text));
            }
            default -> throw new IllegalArgumentException(args[1]);
        }
        var config = new Properties();
        config.put("application.id", args[2]);
        config.put("bootstrap.servers", args[0]);
        config.put("processing.guarantee", args[3]);
        config.put("commit.interval.ms", "100");
        config.put("auto.offset.reset", "earliest");
        config.put("state.dir", System.getProperty("java.io.tmpdir") + "/bench-streams");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("group.protocol", System.getProperty("group.protocol", "classic"));
        var streams = new KafkaStreams(builder.build(), config);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
