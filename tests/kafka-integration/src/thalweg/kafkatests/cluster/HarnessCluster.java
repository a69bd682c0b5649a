package thalweg.kafkatests.cluster;

import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.server.common.MetadataVersion;
import scala.jdk.javaapi.CollectionConverters;

/** The cluster of a test that extends {@code QuorumTestHarness}: one controller, and brokers that the test adds. */
public final class HarnessCluster {
    private static final int DEFAULT_CONTROLLER_ID = 1000;
    private static final String CONTROLLER_LISTENER = "CONTROLLER";

    private final Cluster cluster;
    private Node controller;

    public HarnessCluster(MetadataVersion version, Map<String, Short> featureLevels) {
        this.cluster = new Cluster(version, featureLevels);
    }

    /** Starts the controller. Brokers retry until it is ready. */
    public void startController(Properties overrides) {
        Map<String, String> properties = toStrings(overrides);
        properties.putIfAbsent("node.id", String.valueOf(DEFAULT_CONTROLLER_ID));
        int nodeId = Integer.parseInt(properties.get("node.id"));

        properties.put("process.roles", "controller");
        properties.put("log.dirs", cluster.logDirs(nodeId, 1));
        properties.put("listeners", CONTROLLER_LISTENER + "://localhost:0");
        properties.put("listener.security.protocol.map", CONTROLLER_LISTENER + ":PLAINTEXT");
        properties.put("controller.listener.names", CONTROLLER_LISTENER);
        properties.put("controller.quorum.voters", cluster.voter(nodeId, CONTROLLER_LISTENER));

        controller = cluster.define(properties);
        controller.launch();
    }

    public ControllerServer controller() {
        return ControllerStub.create(cluster, controller);
    }

    public void shutDownController() throws InterruptedException {
        controller.shutDown(BrokerStub.SHUTDOWN_TIMEOUT);
    }

    /** Returns a broker that is not started yet. */
    public KafkaBroker addBroker(KafkaConfig config) {
        for (Endpoint listener : CollectionConverters.asJava(config.listeners())) {
            requirePlaintext(listener.securityProtocol());
        }

        Map<String, String> properties = toStrings(config.originals());
        properties.put("controller.quorum.voters", cluster.voter(controller.id(), CONTROLLER_LISTENER));

        return BrokerStub.create(cluster, cluster.define(properties));
    }

    public void close() {
        cluster.close();
    }

    /** Ends the test if it uses TLS or SASL. Such tests keep the brokers' credentials in the settings of the JVM. */
    public static void requirePlaintext(SecurityProtocol protocol) {
        if (protocol != SecurityProtocol.PLAINTEXT) {
            throw CannotRunException.because("needs " + protocol + ", which this harness does not set up");
        }
    }

    private static Map<String, String> toStrings(Map<?, ?> configs) {
        Map<String, String> strings = new HashMap<>();
        configs.forEach((name, value) -> strings.put(name.toString(), toConfigValue(value)));
        return strings;
    }

    private static String toConfigValue(Object value) {
        if (value instanceof Class<?> type) {
            return type.getName();
        }
        if (value instanceof Collection<?> items) {
            return items.stream().map(HarnessCluster::toConfigValue).collect(Collectors.joining(","));
        }
        return String.valueOf(value);
    }
}
