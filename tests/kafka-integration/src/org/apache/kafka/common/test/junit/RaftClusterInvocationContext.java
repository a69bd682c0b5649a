package org.apache.kafka.common.test.junit;

import java.util.List;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;
import thalweg.kafkatests.cluster.ExternalClusterInstance;

/**
 * One invocation of a {@code @ClusterTest}. This class precedes Kafka's class of the same name on the class path, so
 * its name and constructor are fixed.
 */
public final class RaftClusterInvocationContext implements TestTemplateInvocationContext {
    private final String methodName;
    private final ClusterConfig config;
    private final Type type;

    public RaftClusterInvocationContext(String methodName, ClusterConfig config, boolean isCombined) {
        this.methodName = methodName;
        this.config = config;
        this.type = isCombined ? Type.CO_KRAFT : Type.KRAFT;
    }

    /**
     * Returns whether to run this invocation. A test that allows both types runs only with dedicated controllers,
     * because stopping the process of a combined node would also stop its controller.
     */
    public boolean hasPreferredType() {
        return type == Type.KRAFT || !config.clusterTypes().contains(Type.KRAFT);
    }

    @Override
    public String getDisplayName(int invocationIndex) {
        return methodName + " [" + invocationIndex + "]";
    }

    @Override
    public List<Extension> getAdditionalExtensions() {
        ExternalClusterInstance cluster = new ExternalClusterInstance(config, type);

        BeforeEachCallback start = context -> {
            if (config.isAutoStart()) {
                cluster.start();
            }
        };
        AfterEachCallback stop = context -> cluster.stop();

        return List.of(start, stop, new ClusterInstanceParameterResolver(cluster));
    }
}
