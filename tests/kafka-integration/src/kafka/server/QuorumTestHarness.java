package kafka.server;

import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Stream;
import kafka.utils.Logging;
import kafka.utils.TestInfoUtils;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.fault.MockFaultHandler;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.params.provider.Arguments;
import scala.Option;
import scala.collection.Seq;
import scala.jdk.javaapi.CollectionConverters;
import thalweg.kafkatests.cluster.CannotRunException;
import thalweg.kafkatests.cluster.HarnessCluster;

/**
 * The base class of Kafka's Scala integration tests, with nodes that are separate processes. This class precedes
 * Kafka's class of the same name on the class path, so its signatures are fixed. Names with {@code $} are what the
 * Scala compiler generates for setters and default arguments.
 */
public abstract class QuorumTestHarness implements Logging {
    private String logIdent;
    private TestInfo testInfo;
    private HarnessCluster cluster;

    @BeforeEach
    public void setUp(TestInfo testInfo) {
        this.testInfo = testInfo;
        HarnessCluster.requirePlaintext(controllerListenerSecurityProtocol());

        cluster = new HarnessCluster(metadataVersion(), featureLevels());
        cluster.startController(kraftControllerConfigs(testInfo).head());
    }

    @AfterEach
    public void tearDown() {
        if (cluster != null) {
            cluster.close();
        }
    }

    private Map<String, Short> featureLevels() {
        if (TestInfoUtils.isTransactionV2Enabled(testInfo)) {
            return Map.of();
        }
        return Map.of("transaction.version", (short) 1);
    }

    // Methods that tests override.

    public SecurityProtocol controllerListenerSecurityProtocol() {
        return SecurityProtocol.PLAINTEXT;
    }

    public Seq<Properties> kraftControllerConfigs(TestInfo testInfo) {
        return seqOf(new Properties());
    }

    public MetadataVersion metadataVersion() {
        return MetadataVersion.latestTesting();
    }

    // Methods that tests call.

    public KafkaBroker createBroker(KafkaConfig config, Time time, boolean startup, Option<String> threadNamePrefix) {
        if (time != Time.SYSTEM) {
            throw CannotRunException.usesInternal("the broker's clock");
        }

        KafkaBroker broker = cluster.addBroker(config);
        if (startup) {
            broker.startup();
        }
        return broker;
    }

    public Time createBroker$default$2() {
        return Time.SYSTEM;
    }

    public boolean createBroker$default$3() {
        return true;
    }

    public Option<String> createBroker$default$4() {
        return Option.empty();
    }

    public ControllerServer controllerServer() {
        return cluster.controller();
    }

    public Seq<ControllerServer> controllerServers() {
        return seqOf(controllerServer());
    }

    public void shutdownKRaftController() throws InterruptedException {
        cluster.shutDownController();
    }

    public MockFaultHandler faultHandler() {
        throw CannotRunException.usesInternal("the fault handler");
    }

    public Option<GroupProtocol> maybeGroupProtocolSpecified() {
        return TestInfoUtils.maybeGroupProtocolSpecified(testInfo);
    }

    public GroupProtocol groupProtocolFromTestParameters() {
        return maybeGroupProtocolSpecified().get();
    }

    @Override
    public String logIdent() {
        return logIdent;
    }

    @Override
    public void logIdent_$eq(String logIdent) {
        this.logIdent = logIdent;
    }

    // Arguments of parameterized tests.

    public static Stream<Arguments> getTestGroupProtocolParametersAll() {
        return Stream.of(Arguments.of("classic"), Arguments.of("consumer"));
    }

    public static Stream<Arguments> getTestGroupProtocolParametersClassicGroupProtocolOnly() {
        return Stream.of(Arguments.of("classic"));
    }

    public static Stream<Arguments> getTestGroupProtocolParametersConsumerGroupProtocolOnly() {
        return Stream.of(Arguments.of("consumer"));
    }

    private static <T> Seq<T> seqOf(T element) {
        return CollectionConverters.asScala(List.of(element)).toSeq();
    }
}
