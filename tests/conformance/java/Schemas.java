import java.util.HexFormat;
import java.util.Scanner;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericData;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericRecord;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroDeserializationSchema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroSerializationSchema;

/**
 * Encodes and decodes Avro records with Apache Flink's serializer, which uses Confluent's Java client.
 *
 * <p>{@code Schemas REGISTRY encode WRITER TOPIC..} prints a line {@code TOPIC HEX} for each topic.
 * {@code Schemas REGISTRY decode} reads such lines and prints each ride as JSON.
 */
public final class Schemas {
    private static final Schema RIDE = new Schema.Parser().parse(
        "{\"type\":\"record\",\"name\":\"Ride\",\"fields\":[{\"name\":\"city\",\"type\":\"string\"},{\"name\":\"km\",\"type\":\"int\"}]}");

    public static void main(String[] args) throws Exception {
        String registry = args[0];
        if (args[1].equals("encode")) {
            for (int at = 3; at < args.length; at++) {
                GenericRecord ride = new GenericData.Record(RIDE);
                ride.put("city", args[2]);
                ride.put("km", 7);
                var serializer = ConfluentRegistryAvroSerializationSchema.forGeneric(args[at] + "-value", RIDE, registry);
                System.out.println(args[at] + " " + HexFormat.of().formatHex(serializer.serialize(ride)));
            }
            return;
        }
        var deserializer = ConfluentRegistryAvroDeserializationSchema.forGeneric(RIDE, registry);
        Scanner lines = new Scanner(System.in);
        while (lines.hasNext()) {
            lines.next();
            GenericRecord ride = deserializer.deserialize(HexFormat.of().parseHex(lines.next()));
            System.out.println("{\"city\":\"" + ride.get("city") + "\",\"km\":" + ride.get("km") + "}");
        }
    }
}
