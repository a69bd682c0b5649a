package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.TimeUnit;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.server.ProcessRole;
import scala.jdk.javaapi.CollectionConverters;

/** A broker or controller that runs in its own process. It can be started and stopped repeatedly. */
final class Node {
    private static final int MAX_QUOTED_OUTPUT_CHARS = 600;

    private final Server server;
    private final KafkaConfig config;
    private final List<String> formatOptions;
    private final Path configFile;
    private final Path outputFile;

    /** Null while the node is stopped on purpose. */
    private volatile Process process;

    Node(CurrentTest test, Map<String, String> properties, List<String> formatOptions) {
        this.server = test.server();
        this.config = new KafkaConfig(properties, false);
        this.formatOptions = formatOptions;
        this.configFile = test.directory().resolve("node-" + id() + ".properties");
        this.outputFile = test.directory().resolve("node-" + id() + ".log");

        writeConfigFile(properties);
    }

    int id() {
        return config.nodeId();
    }

    /** Returns the configuration that the node starts with. Dynamic changes are not visible in it. */
    KafkaConfig config() {
        return config;
    }

    boolean hasRole(ProcessRole role) {
        return config.processRoles().contains(role);
    }

    int port(ListenerName listener) {
        for (Endpoint endpoint : CollectionConverters.asJava(config.listeners())) {
            if (endpoint.listener().equals(listener.value())) {
                return endpoint.port();
            }
        }
        throw new IllegalArgumentException("node " + id() + " has no listener " + listener.value());
    }

    boolean isRunning() {
        Process current = process;
        return current != null && current.isAlive();
    }

    /** Starts the process if the node is stopped. Does not wait until the node is ready. */
    synchronized void launch() {
        if (process != null) {
            return;
        }

        Process format = run(server.formatCommand(configFile, formatOptions));
        if (format.onExit().join().exitValue() != 0) {
            throw new AssertionError("node " + id() + " was not formatted: " + lastOutput());
        }

        process = run(server.serverCommand(configFile));
    }

    /** Requests a controlled shutdown, and kills the node if it is still running after {@code timeout}. */
    synchronized void shutDown(Duration timeout) throws InterruptedException {
        if (process == null) {
            return;
        }

        assertHasNotExited();
        process.destroy();
        process.waitFor(timeout.toMillis(), TimeUnit.MILLISECONDS);
        kill();
    }

    synchronized void kill() {
        if (process != null) {
            process.destroyForcibly().onExit().join();
            process = null;
        }
    }

    /** Fails the test if the node has exited although the test did not stop it. */
    synchronized void assertHasNotExited() {
        if (process != null && !process.isAlive()) {
            throw new AssertionError("node " + id() + " exited with " + process.exitValue() + ": " + lastOutput());
        }
    }

    private Process run(List<String> command) {
        ProcessBuilder builder = new ProcessBuilder(command)
            .redirectErrorStream(true)
            .redirectOutput(Redirect.appendTo(outputFile.toFile()));
        return ChildProcesses.start(builder);
    }

    private void writeConfigFile(Map<String, String> entries) {
        Properties properties = new Properties();
        properties.putAll(entries);

        try {
            Files.createDirectories(configFile.getParent());
            try (OutputStream file = Files.newOutputStream(configFile)) {
                properties.store(file, null);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private String lastOutput() {
        try {
            String output = Files.readString(outputFile);
            return output.substring(Math.max(0, output.length() - MAX_QUOTED_OUTPUT_CHARS));
        } catch (IOException error) {
            return "cannot read " + outputFile + ": " + error;
        }
    }
}
