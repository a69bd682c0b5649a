import java.util.Collection;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.metrics.ClientMetricsConfigs;
import org.apache.kafka.storage.internals.log.LogConfig;

/** Prints the kind, name and default of each public config of Apache Kafka, separated by tabs. */
public class Defaults {
    public static void main(String[] args) {
        print("Node", KafkaConfig.configDef().configKeys().values());
        print("Topic", LogConfig.configKeys().values());
        print("Group", GroupConfig.CONFIG_DEF.configKeys().values());
        print("Client metrics subscription", ClientMetricsConfigs.configDef().configKeys().values());
    }

    static void print(String kind, Collection<ConfigDef.ConfigKey> keys) {
        for (ConfigDef.ConfigKey key : keys) {
            if (!key.internalConfig) {
                System.out.println(kind + "\t" + key.name + "\t" + defaultOf(key));
            }
        }
    }

    static String defaultOf(ConfigDef.ConfigKey key) {
        if (!key.hasDefault() || key.defaultValue == null) {
            return "none";
        }
        if (key.defaultValue instanceof Collection<?> items) {
            return items.stream().map(String::valueOf).collect(Collectors.joining(","));
        }
        return key.defaultValue instanceof Class<?> type ? type.getName() : key.defaultValue.toString();
    }
}
