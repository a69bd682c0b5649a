package thalweg.kafkatests.runner;

import java.io.PrintStream;
import java.lang.reflect.Method;
import java.nio.file.Path;
import java.util.List;
import java.util.OptionalInt;
import java.util.stream.Stream;
import kafka.server.QuorumTestHarness;
import org.apache.kafka.common.test.api.ClusterTemplate;
import org.apache.kafka.common.test.api.ClusterTest;
import org.apache.kafka.common.test.api.ClusterTests;
import org.apache.kafka.common.test.junit.ClusterTestExtensions;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestDescriptor;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import thalweg.kafkatests.cluster.Server;

/**
 * Runs one test class, and prints a {@link TestResult} for each test. {@link Main} starts it in the directory of the
 * class, with the arguments {@code SERVER_KIND SERVER_PATH DEADLINE CLASS PATTERN...}.
 */
public final class ClassRunner {
    /** Applies to tests and setup methods without a timeout of their own. */
    private static final String DEFAULT_TIMEOUT = "180 s";

    private ClassRunner() {}

    public static void main(String[] arguments) {
        Server server = new Server(Server.Kind.valueOf(arguments[0]), Path.of(arguments[1]));
        String deadline = arguments[2];
        String className = arguments[3];
        List<TestPattern> patterns = Stream.of(arguments).skip(4).map(TestPattern::new).toList();

        // Standard output is reserved for results. What the tests print goes to the log.
        PrintStream results = System.out;
        System.setOut(System.err);

        // Exit explicitly, because failed tests leave threads behind.
        try {
            ResultListener listener = new ResultListener(server, className, results);
            LauncherFactory.create().execute(request(className, patterns, deadline), listener);
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static LauncherDiscoveryRequest request(String className, List<TestPattern> patterns, String deadline) {
        PostDiscoveryFilter filter = test -> FilterResult.includedIf(isSelected(test, className, patterns));
        String replacedExtension = ClusterTestExtensions.class.getName();

        return LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectClass(className))
            .filters(filter)
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            .configurationParameter("junit.jupiter.extensions.autodetection.exclude", replacedExtension)
            .configurationParameter("junit.jupiter.execution.timeout.default", DEFAULT_TIMEOUT)
            .configurationParameter(TimeBudget.DEADLINE_PARAMETER, deadline)
            .build();
    }

    private static boolean isSelected(TestDescriptor test, String className, List<TestPattern> patterns) {
        if (!(test.getSource().orElse(null) instanceof MethodSource source)) {
            return true;
        }

        TestName name = new TestName(className, source.getMethodName(), OptionalInt.empty());
        return usesCluster(source) && patterns.stream().anyMatch(pattern -> pattern.matches(name));
    }

    /** Returns false for the unit tests that some classes also contain. They would pass with any server. */
    private static boolean usesCluster(MethodSource source) {
        Method method = source.getJavaMethod();
        return QuorumTestHarness.class.isAssignableFrom(source.getJavaClass())
            || method.isAnnotationPresent(ClusterTest.class)
            || method.isAnnotationPresent(ClusterTests.class)
            || method.isAnnotationPresent(ClusterTemplate.class);
    }
}
