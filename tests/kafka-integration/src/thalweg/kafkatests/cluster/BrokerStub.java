package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import kafka.cluster.Partition;
import kafka.network.SocketServer;
import kafka.server.BrokerServer;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import kafka.server.SharedServer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.metadata.LeaderRecoveryState;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.mockito.invocation.InvocationOnMock;
import scala.Option;

/** Represents a broker process as Kafka's {@code BrokerServer}, using its configuration and its Metadata responses. */
final class BrokerStub {
    static final Duration SHUTDOWN_TIMEOUT = Duration.ofSeconds(30);

    private final Cluster cluster;
    private final Node node;

    private BrokerStub(Cluster cluster, Node node) {
        this.cluster = cluster;
        this.node = node;
    }

    static BrokerServer create(Cluster cluster, Node node) {
        return Stubs.of(BrokerServer.class, new BrokerStub(cluster, node)::answerBroker);
    }

    static SocketServer socketServer(Node node) {
        return Stubs.of(SocketServer.class, Map.of("boundPort", call -> node.port(call.getArgument(0))));
    }

    private Object answerBroker(InvocationOnMock call) throws InterruptedException {
        return switch (call.getMethod().getName()) {
            case "config" -> node.config();
            case "clusterId" -> cluster.id();
            case "boundPort" -> node.port(call.getArgument(0));
            case "socketServer" -> socketServer(node);

            // Kafka's broker stays in SHUTTING_DOWN after it has stopped.
            case "brokerState" -> node.isRunning() ? BrokerState.RUNNING : BrokerState.SHUTTING_DOWN;
            case "isShutdown" -> !node.isRunning();
            case "startup" -> {
                cluster.startBroker(node);
                yield null;
            }
            case "shutdown" -> {
                node.shutDown(shutdownTimeout(call));
                yield null;
            }
            // `shutdown` has already waited.
            case "awaitShutdown" -> null;

            case "metadataCache" -> metadataCache();
            case "dataPlaneRequestProcessor" -> Stubs.of(KafkaApis.class, Map.of(
                "brokerId", inner -> node.id(),
                "clusterId", inner -> cluster.id(),
                "metadataCache", inner -> metadataCache()));
            case "replicaManager" ->
                Stubs.of(ReplicaManager.class, Map.of("onlinePartition", inner -> replica(inner.getArgument(0))));
            case "groupCoordinator" ->
                Stubs.of(GroupCoordinator.class, Map.of("groupMetadataTopicConfigs", inner -> offsetsTopicConfigs()));

            // Kafka's tests do not wait for the metadata offset of a broker that has no loader. See `ControllerStub`.
            case "sharedServer" -> Stubs.of(SharedServer.class, Map.of("loader", inner -> null));

            default -> Stubs.unsupported(call);
        };
    }

    private static Duration shutdownTimeout(InvocationOnMock call) {
        if (call.getArguments().length == 0) {
            return SHUTDOWN_TIMEOUT;
        }

        Duration requested = call.getArgument(0);
        return requested.compareTo(SHUTDOWN_TIMEOUT) < 0 ? requested : SHUTDOWN_TIMEOUT;
    }

    private KRaftMetadataCache metadataCache() {
        return Stubs.of(KRaftMetadataCache.class, this::answerMetadataCache);
    }

    private Object answerMetadataCache(InvocationOnMock call) throws IOException {
        return switch (call.getMethod().getName()) {
            case "hasAliveBroker" -> metadata().broker(call.getArgument(0)).isPresent();
            case "getAliveBrokerNode" -> metadata().broker(call.getArgument(0));
            case "getAliveBrokerNodes" -> List.copyOf(metadata().response().brokers());

            case "getAllTopics" -> metadata().topicIds().keySet();
            case "getTopicId" -> metadata().topicIds().getOrDefault(call.<String>getArgument(0), Uuid.ZERO_UUID);
            case "numPartitions" -> metadata().topic(call.getArgument(0)).map(topic -> topic.partitions().size());
            case "contains" -> contains(call.getArgument(0));

            case "getLeaderAndIsr" ->
                metadata().partition(call.getArgument(0), call.getArgument(1)).map(BrokerStub::leaderAndIsr);
            case "getPartitionLeaderEndpoint" -> {
                BrokerMetadata metadata = metadata();
                yield metadata.partition(call.getArgument(0), call.getArgument(1))
                    .flatMap(partition -> metadata.broker(partition.leaderId()));
            }

            default -> Stubs.unsupported(call);
        };
    }

    /** Returns this broker's metadata. Tests also read the cache of a stopped broker, so another one answers then. */
    private BrokerMetadata metadata() throws IOException {
        if (node.isRunning()) {
            return BrokerMetadata.fetch(node);
        }

        List<Node> running = cluster.runningBrokers();
        if (running.isEmpty()) {
            throw CannotRunException.usesInternal("the metadata cache of a stopped broker");
        }
        return BrokerMetadata.fetch(running.get(0));
    }

    private boolean contains(Object topicOrPartition) throws IOException {
        if (topicOrPartition instanceof TopicPartition partition) {
            return metadata().partition(partition.topic(), partition.partition()).isPresent();
        }
        return metadata().topic((String) topicOrPartition).isPresent();
    }

    private static LeaderAndIsr leaderAndIsr(MetadataResponsePartition partition) {
        // A Metadata response has neither the recovery state nor the partition epoch.
        return new LeaderAndIsr(
            partition.leaderId(), partition.leaderEpoch(), partition.isrNodes(), LeaderRecoveryState.RECOVERED, 0);
    }

    /** Returns this broker's replica of a partition. The replica knows only the leader and its epoch. */
    private Option<Partition> replica(TopicPartition topicPartition) throws IOException {
        if (!node.isRunning()) {
            return Option.empty();
        }

        Optional<MetadataResponsePartition> partition =
            metadata().partition(topicPartition.topic(), topicPartition.partition());
        if (partition.isEmpty() || !partition.get().replicaNodes().contains(node.id())) {
            return Option.empty();
        }

        boolean isLeader = partition.get().leaderId() == node.id();
        Option<UnifiedLog> leaderLog = isLeader ? Option.apply(Stubs.of(UnifiedLog.class, Map.of())) : Option.empty();
        Option<Integer> leaderId = Option.apply(partition.get().leaderId()).filter(id -> id >= 0);
        Option<Integer> localLeaderId = isLeader ? leaderId : Option.empty();

        return Option.apply(Stubs.of(Partition.class, Map.of(
            "leaderLogIfLocal", call -> leaderLog,
            "leaderIdIfLocal", call -> localLeaderId,
            "leaderReplicaIdOpt", call -> leaderId,
            "getLeaderEpoch", call -> partition.get().leaderEpoch())));
    }

    private Properties offsetsTopicConfigs() {
        int segmentBytes = node.config().groupCoordinatorConfig().offsetsTopicSegmentBytes();

        Properties configs = new Properties();
        configs.put("cleanup.policy", "compact");
        configs.put("compression.type", "producer");
        configs.put("segment.bytes", String.valueOf(segmentBytes));
        return configs;
    }
}
