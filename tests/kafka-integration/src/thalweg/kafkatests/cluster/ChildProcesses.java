package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** Starts processes that Linux kills when this JVM ends, even if it ends by SIGKILL. */
public final class ChildProcesses {
    private static final List<String> EXIT_WITH_PARENT = List.of("setpriv", "--pdeathsig", "KILL");

    /** Linux sends the signal when the parent thread ends, so one thread that never ends starts every process. */
    private static final ExecutorService PARENT_THREAD = Executors.newSingleThreadExecutor();

    private ChildProcesses() {}

    /** Starts the command of {@code builder}. */
    public static Process start(ProcessBuilder builder) {
        List<String> command = new ArrayList<>(EXIT_WITH_PARENT);
        command.addAll(builder.command());
        builder.command(command);

        return CompletableFuture.supplyAsync(() -> startOnThisThread(builder), PARENT_THREAD).join();
    }

    /** Returns the start of the command for a JVM. The JVMs are short-lived, so the flags favor a cheap start. */
    public static List<String> javaCommand() {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        return new ArrayList<>(List.of(java, "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"));
    }

    private static Process startOnThisThread(ProcessBuilder builder) {
        try {
            return builder.start();
        } catch (IOException error) {
            throw new IllegalStateException("cannot start " + builder.command(), error);
        }
    }
}
