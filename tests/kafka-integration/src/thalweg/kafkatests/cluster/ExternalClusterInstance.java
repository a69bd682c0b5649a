package thalweg.kafkatests.cluster;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.server.ProcessRole;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.server.fault.FaultHandlerException;

/** The cluster that a {@code @ClusterTest} receives. Its nodes are separate processes. */
public final class ExternalClusterInstance implements ClusterInstance {
    private enum State { CREATED, STARTED, STOPPED }

    private final ClusterConfig config;
    private final Type type;
    private State state = State.CREATED;

    /** Null until it is first used. JUnit creates this object before the test, and thus its directory, is known. */
    private Cluster cluster;
    private Map<Integer, KafkaBroker> brokers;

    public ExternalClusterInstance(ClusterConfig config, Type type) {
        this.config = config;
        this.type = type;
    }

    @Override
    public void start() {
        if (state == State.CREATED) {
            state = State.STARTED;
            cluster().startAll();
        }
    }

    @Override
    public boolean started() {
        return state != State.CREATED;
    }

    @Override
    public void stop() {
        state = State.STOPPED;
        if (cluster != null) {
            cluster.close();
        }
    }

    @Override
    public boolean stopped() {
        return state == State.STOPPED;
    }

    @Override
    public void startBroker(int brokerId) {
        cluster().startBroker(cluster().node(brokerId));
        cluster().awaitReconnection();
    }

    @Override
    public void shutdownBroker(int brokerId) {
        try {
            cluster().node(brokerId).shutDown(BrokerStub.SHUTDOWN_TIMEOUT);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new AssertionError("interrupted while stopping broker " + brokerId, error);
        }
    }

    @Override
    public Type type() {
        return type;
    }

    @Override
    public ClusterConfig config() {
        return config;
    }

    @Override
    public String clusterId() {
        return cluster().id();
    }

    @Override
    public synchronized Map<Integer, KafkaBroker> brokers() {
        if (brokers == null) {
            brokers = new TreeMap<>();
            for (Node node : cluster().nodes(ProcessRole.BrokerRole)) {
                brokers.put(node.id(), BrokerStub.create(cluster(), node));
            }
        }

        // Some tests modify the map.
        return new TreeMap<>(brokers);
    }

    @Override
    public Map<Integer, ControllerServer> controllers() {
        Map<Integer, ControllerServer> controllers = new TreeMap<>();
        for (Node node : cluster().nodes(ProcessRole.ControllerRole)) {
            controllers.put(node.id(), ControllerStub.create(cluster(), node));
        }
        return controllers;
    }

    @Override
    public Set<Integer> controllerIds() {
        return controllers().keySet();
    }

    @Override
    public ListenerName clientListener() {
        return config.brokerListenerName();
    }

    @Override
    public ListenerName controllerListenerName() {
        return config.controllerListenerName();
    }

    @Override
    public String bootstrapServers() {
        return addresses(ProcessRole.BrokerRole, clientListener());
    }

    @Override
    public String bootstrapControllers() {
        return addresses(ProcessRole.ControllerRole, controllerListenerName());
    }

    @Override
    public Set<GroupProtocol> supportedGroupProtocols() {
        String protocols = config.serverProperties().getOrDefault("group.coordinator.rebalance.protocols", "consumer");
        if (protocols.contains("consumer")) {
            return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
        }
        return Set.of(GroupProtocol.CLASSIC);
    }

    @Override
    public Optional<FaultHandlerException> firstFatalException() {
        throw CannotRunException.usesInternal("the fault handler");
    }

    @Override
    public Optional<FaultHandlerException> firstNonFatalException() {
        throw CannotRunException.usesInternal("the fault handler");
    }

    @Override
    public List<Authorizer> authorizers() {
        throw CannotRunException.usesInternal("the authorizer");
    }

    @Override
    public void waitForReadyBrokers() {
        cluster().awaitBrokers();
    }

    @Override
    public void ensureConsistentMetadata(Collection<KafkaBroker> brokers, Collection<ControllerServer> controllers) {
        cluster().awaitMetadataPropagation();
    }

    /** Waits until no broker reports the topic. Kafka's implementation also checks that its files are deleted. */
    @Override
    public void waitTopicDeletion(String topic) {
        for (Node broker : cluster().runningBrokers()) {
            cluster().await(
                "broker " + broker.id() + " no longer reports the topic " + topic,
                () -> BrokerMetadata.fetch(broker).topic(topic).isEmpty());
        }
    }

    @Override
    public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        Set<AccessControlEntry> expected = Set.copyOf(entries);
        try (Admin admin = admin()) {
            cluster().await("the ACLs are " + expected, () -> describeAcls(admin, filter).equals(expected));
        }

        cluster().awaitMetadataPropagation();
    }

    private static Set<AccessControlEntry> describeAcls(Admin admin, AclBindingFilter filter) {
        Collection<AclBinding> bindings =
            admin.describeAcls(filter).values().toCompletionStage().toCompletableFuture().join();
        return bindings.stream().map(AclBinding::entry).collect(Collectors.toSet());
    }

    private String addresses(ProcessRole role, ListenerName listener) {
        return cluster().nodes(role).stream()
            .map(node -> "localhost:" + node.port(listener))
            .collect(Collectors.joining(","));
    }

    private synchronized Cluster cluster() {
        if (cluster == null) {
            cluster = ClusterLayout.createCluster(config, type);
        }
        return cluster;
    }
}
