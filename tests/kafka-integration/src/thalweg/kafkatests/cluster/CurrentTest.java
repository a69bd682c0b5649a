package thalweg.kafkatests.cluster;

import java.nio.file.Path;

/**
 * What the runner provides to the cluster of the running test. It is global because Kafka's code creates the objects
 * that start clusters. A JVM runs one test at a time.
 *
 * @param directory where the nodes keep their configuration, output and data
 */
public record CurrentTest(Server server, Path directory) {
    private static volatile CurrentTest current;

    public static void set(CurrentTest test) {
        current = test;
    }

    static CurrentTest get() {
        return current;
    }
}
