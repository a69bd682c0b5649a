package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.net.URL;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentSkipListMap;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.ProcessRole;
import org.apache.kafka.server.common.MetadataVersion;

/** The nodes of one test. Both of Kafka's test frameworks are mapped to this class. */
final class Cluster {
    private static final Duration WAIT_TIMEOUT = Duration.ofSeconds(60);
    private static final Duration POLL_INTERVAL = Duration.ofMillis(20);
    private static final Duration METADATA_PROPAGATION_TIME = Duration.ofMillis(150);
    /** Longer than the default of the clients' {@code reconnect.backoff.max.ms}, which is one second. */
    private static final Duration RECONNECTION_TIME = Duration.ofMillis(1500);

    /** A condition that is checked by sending requests. It counts as false while a request fails. */
    interface Condition {
        boolean holds() throws IOException;
    }

    private final CurrentTest test = CurrentTest.get();
    private final String id = Uuid.randomUuid().toString();
    private final ReservedPorts ports = new ReservedPorts();
    private final Map<Integer, Node> nodes = new ConcurrentSkipListMap<>();
    private final List<String> formatOptions = new ArrayList<>();

    Cluster(MetadataVersion version, Map<String, Short> featureLevels) {
        formatOptions.add("--cluster-id=" + id);

        // A test that names no version gets the newest one that its jars know. Use the server's newest one instead.
        if (version != MetadataVersion.latestTesting()) {
            formatOptions.addAll(List.of("--release-version", version.version()));
        }

        featureLevels.forEach((name, level) -> formatOptions.addAll(List.of("--feature", name + "=" + level)));
    }

    String id() {
        return id;
    }

    /** Returns the value of {@code controller.quorum.voters} for one controller. */
    String voter(int nodeId, String listenerName) {
        return nodeId + "@localhost:" + ports.port(nodeId, listenerName);
    }

    /** Returns the value of {@code log.dirs} for a node with {@code count} disks. */
    String logDirs(int nodeId, int count) {
        List<String> directories = new ArrayList<>();
        for (int disk = 0; disk < count; disk++) {
            Path directory = test.directory().resolve("node-" + nodeId + "-data-" + disk);
            directories.add(directory.toString());
        }
        return String.join(",", directories);
    }

    /** Adds a stopped node, or replaces the configuration of one. Listeners with port 0 get a reserved port. */
    Node define(Map<String, String> requested) {
        requested.forEach(Cluster::rejectTestPlugins);

        Map<String, String> properties = new TreeMap<>(requested);
        int nodeId = Integer.parseInt(properties.get("node.id"));
        properties.computeIfPresent("listeners", (name, listeners) -> assignPorts(nodeId, listeners));
        properties.computeIfPresent("advertised.listeners", (name, listeners) -> assignPorts(nodeId, listeners));

        // This internal config turns off Kafka's share state topic. Thalweg always uses that topic, so it must fit a
        // cluster with one broker.
        if (properties.containsKey("group.share.persister.class.name")) {
            properties.putIfAbsent("share.coordinator.state.topic.replication.factor", "1");
            properties.putIfAbsent("share.coordinator.state.topic.min.isr", "1");
        }

        // The tests expect Kafka's default. Without a value, Thalweg chooses the factor from the number of brokers.
        if (properties.getOrDefault("process.roles", "").contains("controller")) {
            properties.putIfAbsent("default.replication.factor", "1");
        }

        Node node = new Node(test, properties, formatOptions);
        Node replaced = nodes.put(nodeId, node);
        if (replaced != null) {
            replaced.kill();
        }
        return node;
    }

    Node node(int nodeId) {
        Node node = nodes.get(nodeId);
        if (node == null) {
            throw new IllegalArgumentException("the cluster has no node " + nodeId);
        }
        return node;
    }

    List<Node> nodes(ProcessRole role) {
        return nodes.values().stream().filter(node -> node.hasRole(role)).toList();
    }

    List<Node> runningBrokers() {
        return nodes(ProcessRole.BrokerRole).stream().filter(Node::isRunning).toList();
    }

    /** Starts every node, and waits until the brokers are ready. */
    void startAll() {
        nodes.values().forEach(Node::launch);
        awaitBrokers();
    }

    /** Starts one broker, and waits until it is ready. */
    void startBroker(Node broker) {
        broker.launch();
        awaitUnfenced(broker, List.of(broker));
    }

    /** Waits until every running broker reports all of them as unfenced. */
    void awaitBrokers() {
        List<Node> brokers = runningBrokers();
        for (Node observer : brokers) {
            awaitUnfenced(observer, brokers);
        }
    }

    /**
     * Gives the brokers time to apply the latest metadata records. Kafka's frameworks compare the offset that each
     * broker has applied, but no request returns that offset.
     */
    void awaitMetadataPropagation() {
        sleep(METADATA_PROPAGATION_TIME);
    }

    /**
     * Gives the test's clients time to reconnect to a restarted broker. Thalweg can restart within one reconnect
     * backoff, during which a client fails its requests without sending them.
     *
     * <p>Does not wait while another broker is still stopped. A test that restarts all brokers would otherwise wait
     * once for each, which can exceed the {@code max.poll.interval.ms} of its consumers.
     */
    void awaitReconnection() {
        boolean areAllBrokersRunning = nodes(ProcessRole.BrokerRole).stream().allMatch(Node::isRunning);
        if (areAllBrokersRunning) {
            sleep(RECONNECTION_TIME);
        }
    }

    /** Waits until {@code condition} holds. Fails the test after a timeout, or as soon as a node exits. */
    void await(String description, Condition condition) {
        long deadlineNanos = System.nanoTime() + WAIT_TIMEOUT.toNanos();
        IOException lastError = null;

        while (System.nanoTime() - deadlineNanos < 0) {
            nodes.values().forEach(Node::assertHasNotExited);

            try {
                if (condition.holds()) {
                    return;
                }
            } catch (IOException error) {
                lastError = error;
            }

            sleep(POLL_INTERVAL);
        }

        throw new AssertionError("timed out waiting until " + description, lastError);
    }

    /** Kills every node. Fails the test if a node has exited by itself, even if the test did not notice. */
    void close() {
        try {
            nodes.values().forEach(Node::assertHasNotExited);
        } finally {
            nodes.values().forEach(Node::kill);
            ports.release();
        }
    }

    private void awaitUnfenced(Node observer, List<Node> brokers) {
        List<Integer> ids = brokers.stream().map(Node::id).toList();
        await(
            "broker " + observer.id() + " reports the brokers " + ids,
            () -> BrokerMetadata.fetch(observer).brokerIds().containsAll(ids));
    }

    private String assignPorts(int nodeId, String listeners) {
        List<String> assigned = new ArrayList<>();
        for (String listener : listeners.split(",")) {
            if (listener.endsWith(":0")) {
                String name = listener.substring(0, listener.indexOf("://"));
                assigned.add(name + "://localhost:" + ports.port(nodeId, name));
            } else {
                assigned.add(listener);
            }
        }
        return String.join(",", assigned);
    }

    /** Ends the test if a config names a class from Kafka's test jars, which no other process can load. */
    private static void rejectTestPlugins(String name, String value) {
        for (String item : value.split(",")) {
            URL classFile = ClassLoader.getSystemResource(item.strip().replace('.', '/') + ".class");
            if (classFile != null && classFile.getPath().contains("-test.jar!")) {
                throw CannotRunException.because("needs a Java plugin in the broker (" + name + ")");
            }
        }
    }

    private static void sleep(Duration duration) {
        try {
            Thread.sleep(duration.toMillis());
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new AssertionError("interrupted while waiting for the cluster", error);
        }
    }
}
