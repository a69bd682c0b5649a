import java.io.FileReader;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Uses Kafka's Java clients with Kerberos, and prints what happens. The arguments are the bootstrap address, the
 * properties file of a user who may write only to the topic "rides", and that of a user who cannot authenticate.
 */
public final class KerberosClient {
    private static final long POLL_INTERVAL_NANOS = 200_000_000;

    public static void main(String[] args) throws Exception {
        Properties user = load(args[0], args[1]);
        try (var producer = new KafkaProducer<>(user, new StringSerializer(), new StringSerializer())) {
            for (String topic : new String[] {"rides", "payroll"}) {
                try {
                    producer.send(new ProducerRecord<>(topic, "from Java")).get();
                    System.out.println("produced to " + topic);
                } catch (ExecutionException error) {
                    System.out.println(error.getCause());
                }
            }
        }
        try (Admin admin = Admin.create(user)) {
            while (reauthentications(admin) == 0) {
                admin.describeCluster().nodes().get();
                LockSupport.parkNanos(POLL_INTERVAL_NANOS);
            }
            System.out.println("re-authenticated and listed " + admin.listTopics().names().get());
        }
        try (Admin admin = Admin.create(load(args[0], args[2]))) {
            admin.listTopics().names().get();
        } catch (ExecutionException error) {
            System.out.println(error.getCause());
        }
    }

    private static double reauthentications(Admin admin) {
        return admin.metrics().entrySet().stream()
            .filter(metric -> metric.getKey().name().equals("successful-reauthentication-total"))
            .map(Map.Entry::getValue)
            .mapToDouble(metric -> (Double) metric.metricValue())
            .sum();
    }

    private static Properties load(String bootstrap, String path) throws Exception {
        Properties properties = new Properties();
        try (FileReader reader = new FileReader(path)) {
            properties.load(reader);
        }
        properties.put("bootstrap.servers", bootstrap);
        return properties;
    }
}
