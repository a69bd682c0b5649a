import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts the image with both of Testcontainers' Kafka classes, then produces and consumes a record. */
public class Client {
    public static void main(String[] args) throws Exception {
        var image = DockerImageName.parse("thalweg-kafka:0.1.0");
        try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
            kafka.start();
            roundTrip(kafka.getBootstrapServers());
        }
        try (var kafka = new ConfluentKafkaContainer(image.asCompatibleSubstituteFor("confluentinc/cp-kafka"))) {
            kafka.start();
            roundTrip(kafka.getBootstrapServers());
        }
    }

    static void roundTrip(String bootstrap) throws Exception {
        Map<String, Object> config =
            Map.of("bootstrap.servers", bootstrap, "group.id", "test", "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            producer.send(new ProducerRecord<>("events", "hello")).get();
            consumer.subscribe(List.of("events"));
            var records = consumer.poll(Duration.ofMinutes(2));
            if (records.count() != 1 || !records.iterator().next().value().equals("hello")) {
                throw new AssertionError("expected the produced record, but got " + records.count());
            }
        }
        System.out.println(bootstrap + ": produced and consumed 1 record");
    }
}
