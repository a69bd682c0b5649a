package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponseTopic;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.requests.SaslAuthenticateRequest;
import org.apache.kafka.common.requests.SaslHandshakeRequest;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.JaasUtils;
import org.apache.kafka.server.IntegrationTestUtils;

/** The metadata of one particular broker. An admin client cannot provide it, because it chooses the broker itself. */
record BrokerMetadata(MetadataResponse response) {
    private static final int RESPONSE_TIMEOUT_MS = 10_000;

    /** Sends a Metadata request for all topics to {@code broker}. */
    static BrokerMetadata fetch(Node broker) throws IOException {
        int port = broker.port(broker.config().interBrokerListenerName());

        try (Socket socket = new Socket("localhost", port)) {
            socket.setSoTimeout(RESPONSE_TIMEOUT_MS);
            socket.setTcpNoDelay(true);

            if (broker.config().interBrokerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT) {
                authenticateAsAdmin(socket);
            }

            MetadataRequest request = MetadataRequest.Builder.allTopics().build();
            return new BrokerMetadata(IntegrationTestUtils.sendAndReceive(request, socket));
        }
    }

    /** Returns the IDs of the unfenced brokers. */
    List<Integer> brokerIds() {
        return List.copyOf(response.brokersById().keySet());
    }

    Optional<org.apache.kafka.common.Node> broker(int brokerId) {
        return Optional.ofNullable(response.brokersById().get(brokerId));
    }

    Map<String, Uuid> topicIds() {
        Map<String, Uuid> ids = new HashMap<>();
        response.data().topics().forEach(topic -> ids.put(topic.name(), topic.topicId()));
        return ids;
    }

    Optional<MetadataResponseTopic> topic(String name) {
        return Optional.ofNullable(response.data().topics().find(name));
    }

    Optional<MetadataResponsePartition> partition(String topicName, int index) {
        return topic(topicName).stream()
            .flatMap(topic -> topic.partitions().stream())
            .filter(partition -> partition.partitionIndex() == index)
            .findFirst();
    }

    private static void authenticateAsAdmin(Socket socket) throws IOException {
        SaslHandshakeRequestData handshake = new SaslHandshakeRequestData().setMechanism("PLAIN");
        IntegrationTestUtils.sendAndReceive(new SaslHandshakeRequest.Builder(handshake).build(), socket);

        String credentials = "\0" + JaasUtils.KAFKA_PLAIN_ADMIN + "\0" + JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD;
        SaslAuthenticateRequestData authenticate =
            new SaslAuthenticateRequestData().setAuthBytes(credentials.getBytes(StandardCharsets.UTF_8));
        IntegrationTestUtils.sendAndReceive(new SaslAuthenticateRequest.Builder(authenticate).build(), socket);
    }
}
