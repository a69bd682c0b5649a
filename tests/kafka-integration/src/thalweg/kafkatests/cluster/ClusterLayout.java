package thalweg.kafkatests.cluster;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.JaasUtils;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.TestKitDefaults;
import org.apache.kafka.common.test.api.Type;

/** Translates the configuration of a {@code @ClusterTest} into nodes, with the IDs and defaults that tests expect. */
final class ClusterLayout {
    private final ClusterConfig config;
    private final Cluster cluster;
    private final List<Integer> brokerIds;
    private final List<Integer> controllerIds;

    private ClusterLayout(ClusterConfig config, Type type, Cluster cluster) {
        this.config = config;
        this.cluster = cluster;

        int firstControllerId = type == Type.CO_KRAFT ? 0 : TestKitDefaults.CONTROLLER_ID_OFFSET;
        this.controllerIds = consecutiveIds(firstControllerId, config.numControllers());
        this.brokerIds = consecutiveIds(0, config.numBrokers());
    }

    /** Returns a cluster whose nodes are not started yet. */
    static Cluster createCluster(ClusterConfig config, Type type) {
        if (config.standalone()) {
            throw CannotRunException.because("needs a dynamic quorum, which this harness does not set up");
        }

        Map<String, Short> featureLevels = new TreeMap<>();
        config.features().forEach((feature, level) -> featureLevels.put(feature.featureName(), level));

        Cluster cluster = new Cluster(config.metadataVersion(), featureLevels);
        try {
            new ClusterLayout(config, type, cluster).defineNodes();
        } catch (RuntimeException error) {
            cluster.close();
            throw error;
        }
        return cluster;
    }

    private void defineNodes() {
        Set<Integer> nodeIds = new TreeSet<>(brokerIds);
        nodeIds.addAll(controllerIds);

        for (int nodeId : nodeIds) {
            Map<String, String> properties = defaultProperties(nodeId);
            properties.putAll(config.serverProperties());
            properties.putAll(config.perServerOverrideProperties().getOrDefault(nodeId, Map.of()));
            cluster.define(properties);
        }
    }

    private Map<String, String> defaultProperties(int nodeId) {
        String brokerListener = config.brokerListenerName().value();
        String controllerListener = config.controllerListenerName().value();

        List<String> roles = new ArrayList<>();
        List<String> listeners = new ArrayList<>();
        if (brokerIds.contains(nodeId)) {
            roles.add("broker");
            listeners.add(brokerListener + "://localhost:0");
        }
        if (controllerIds.contains(nodeId)) {
            roles.add("controller");
            listeners.add(controllerListener + "://localhost:0");
        }

        int diskCount = brokerIds.contains(nodeId) ? config.numDisksPerBroker() : 1;
        String voters = controllerIds.stream()
            .map(id -> cluster.voter(id, controllerListener))
            .collect(Collectors.joining(","));
        String protocols = brokerListener + ":" + config.brokerSecurityProtocol()
            + "," + controllerListener + ":" + config.controllerSecurityProtocol();

        Map<String, String> properties = new HashMap<>();
        properties.put("node.id", String.valueOf(nodeId));
        properties.put("process.roles", String.join(",", roles));
        properties.put("log.dirs", cluster.logDirs(nodeId, diskCount));
        properties.put("listeners", String.join(",", listeners));
        properties.put("listener.security.protocol.map", protocols);
        properties.put("inter.broker.listener.name", brokerListener);
        properties.put("controller.listener.names", controllerListener);
        properties.put("controller.quorum.voters", voters);
        properties.put("log.cleaner.dedupe.buffer.size", "2097152");

        if (config.brokerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT) {
            properties.putAll(saslProperties(nodeId));
        }
        return properties;
    }

    private Map<String, String> saslProperties(int nodeId) {
        Map<String, String> properties = new HashMap<>();
        properties.put("sasl.enabled.mechanisms", "PLAIN");
        properties.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
        properties.put("sasl.mechanism.controller.protocol", "PLAIN");
        properties.put("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");

        // Brokers are anonymous on a controller listener without authentication.
        boolean controllerAuthenticates = config.controllerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT;
        String admin = "User:" + JaasUtils.KAFKA_PLAIN_ADMIN;
        properties.put("super.users", controllerAuthenticates ? admin : admin + ";User:ANONYMOUS");

        String login = "org.apache.kafka.common.security.plain.PlainLoginModule required"
            + jaasOption("username", JaasUtils.KAFKA_PLAIN_ADMIN)
            + jaasOption("password", JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD)
            + jaasOption("user_" + JaasUtils.KAFKA_PLAIN_ADMIN, JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD)
            + jaasOption("user_" + JaasUtils.KAFKA_PLAIN_USER1, JaasUtils.KAFKA_PLAIN_USER1_PASSWORD)
            + ";";
        properties.put(jaasConfigName(config.controllerListenerName()), login);
        if (brokerIds.contains(nodeId)) {
            properties.put(jaasConfigName(config.brokerListenerName()), login);
        }
        return properties;
    }

    private static String jaasConfigName(ListenerName listener) {
        return listener.saslMechanismConfigPrefix("PLAIN") + "sasl.jaas.config";
    }

    private static String jaasOption(String name, String value) {
        return " " + name + "=\"" + value + "\"";
    }

    private static List<Integer> consecutiveIds(int first, int count) {
        return IntStream.range(first, first + count).boxed().toList();
    }
}
