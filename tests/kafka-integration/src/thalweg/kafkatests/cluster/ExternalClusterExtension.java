package thalweg.kafkatests.cluster;

import java.util.stream.Stream;
import org.apache.kafka.common.test.junit.ClusterTestExtensions;
import org.apache.kafka.common.test.junit.RaftClusterInvocationContext;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;

/** Replaces Kafka's JUnit extension for {@code @ClusterTest}, which still reads the annotations. */
public final class ExternalClusterExtension extends ClusterTestExtensions {
    @Override
    public Stream<TestTemplateInvocationContext> provideTestTemplateInvocationContexts(ExtensionContext context) {
        return super.provideTestTemplateInvocationContexts(context)
            .filter(invocation -> ((RaftClusterInvocationContext) invocation).hasPreferredType());
    }

    /** Does nothing. Kafka's extension looks for leaked threads here, which says nothing about another process. */
    @Override
    public void beforeEach(ExtensionContext context) {}

    @Override
    public void afterEach(ExtensionContext context) {}
}
