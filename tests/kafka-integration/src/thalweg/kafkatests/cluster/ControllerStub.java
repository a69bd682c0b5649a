package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import kafka.raft.KafkaRaftManager;
import kafka.server.ControllerServer;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.RaftLog;
import org.mockito.invocation.InvocationOnMock;

/** Represents a controller process as Kafka's {@code ControllerServer}. */
final class ControllerStub {
    private final Cluster cluster;
    private final Node node;

    private ControllerStub(Cluster cluster, Node node) {
        this.cluster = cluster;
        this.node = node;
    }

    static ControllerServer create(Cluster cluster, Node node) {
        return Stubs.of(ControllerServer.class, new ControllerStub(cluster, node)::answerServer);
    }

    private Object answerServer(InvocationOnMock call) {
        return switch (call.getMethod().getName()) {
            case "config" -> node.config();
            case "clusterId" -> cluster.id();
            case "socketServer" -> BrokerStub.socketServer(node);
            case "controller" -> Stubs.of(Controller.class, this::answerController);
            case "raftManager" -> Stubs.of(KafkaRaftManager.class, Map.of("raftLog", inner -> raftLog()));
            default -> Stubs.unsupported(call);
        };
    }

    private Object answerController(InvocationOnMock call) throws IOException {
        return switch (call.getMethod().getName()) {
            case "findAllTopicIds" -> CompletableFuture.completedFuture(allTopicIds());
            case "findTopicIds" -> CompletableFuture.completedFuture(topicIds(call.getArgument(1)));
            default -> Stubs.unsupported(call);
        };
    }

    /** Tests read the log end offset to wait until the brokers reach it, so the stub waits in their place. */
    private RaftLog raftLog() {
        return Stubs.of(RaftLog.class, Map.of("endOffset", call -> {
            cluster.awaitMetadataPropagation();
            return new LogOffsetMetadata(1);
        }));
    }

    private Map<String, Uuid> allTopicIds() throws IOException {
        cluster.awaitMetadataPropagation();
        return BrokerMetadata.fetch(cluster.runningBrokers().get(0)).topicIds();
    }

    private Map<String, ResultOrError<Uuid>> topicIds(Collection<String> names) throws IOException {
        Map<String, Uuid> ids = allTopicIds();

        Map<String, ResultOrError<Uuid>> results = new HashMap<>();
        for (String name : names) {
            if (ids.containsKey(name)) {
                results.put(name, new ResultOrError<>(ids.get(name)));
            } else {
                results.put(name, new ResultOrError<>(Errors.UNKNOWN_TOPIC_OR_PARTITION, null));
            }
        }
        return results;
    }
}
