package thalweg.kafkatests.runner;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import thalweg.kafkatests.cluster.Server;

/**
 * The command line of {@link Main}. All paths are absolute.
 *
 * @param budget how long the run may start further tests
 * @param seed shuffles the classes, which otherwise run in the listed order
 * @param jobs how many classes run at once
 */
record Options(
    Server server,
    Path suiteDir,
    Path workDir,
    Optional<Duration> budget,
    Optional<Long> seed,
    int jobs,
    List<TestPattern> patterns
) {
    static final String USAGE = "usage: (--thalweg BINARY | --kafka JARS_DIR) --suite-dir DIR --work-dir DIR"
        + " [--seconds N] [--seed N] [--jobs N] [CLASS[#METHOD]]...";

    private static final Set<String> NAMES =
        Set.of("--thalweg", "--kafka", "--suite-dir", "--work-dir", "--seconds", "--seed", "--jobs");
    private static final int DEFAULT_JOBS = 4;
    private static final int MAX_JOBS = 64;

    static Options parse(String[] arguments) throws UsageException {
        Map<String, String> values = new HashMap<>();
        List<TestPattern> patterns = new ArrayList<>();

        Deque<String> remaining = new ArrayDeque<>(List.of(arguments));
        while (!remaining.isEmpty()) {
            String argument = remaining.remove();
            if (!argument.startsWith("-")) {
                patterns.add(new TestPattern(argument));
            } else if (!NAMES.contains(argument)) {
                throw new UsageException("unknown option " + argument);
            } else if (remaining.isEmpty()) {
                throw new UsageException(argument + " needs a value");
            } else {
                values.put(argument, remaining.remove());
            }
        }

        long jobs = number(values, "--jobs").orElse((long) DEFAULT_JOBS);
        if (jobs < 1 || jobs > MAX_JOBS) {
            throw new UsageException("--jobs must be between 1 and " + MAX_JOBS);
        }

        Optional<Duration> budget = number(values, "--seconds").map(Duration::ofSeconds);
        if (budget.isPresent() && (budget.get().isZero() || budget.get().isNegative())) {
            throw new UsageException("--seconds must be positive");
        }

        Path suiteDir = path(values, "--suite-dir");
        Path workDir = path(values, "--work-dir");
        return new Options(server(values), suiteDir, workDir, budget, number(values, "--seed"), (int) jobs, patterns);
    }

    private static Server server(Map<String, String> values) throws UsageException {
        // `--kafka` takes precedence, so that you can add it to a command that already names a Thalweg binary.
        Server server = values.containsKey("--kafka")
            ? new Server(Server.Kind.KAFKA, path(values, "--kafka"))
            : new Server(Server.Kind.THALWEG, path(values, "--thalweg"));

        if (!Files.exists(server.path())) {
            throw new UsageException(server.path() + " does not exist");
        }
        return server;
    }

    private static Path path(Map<String, String> values, String name) throws UsageException {
        if (!values.containsKey(name)) {
            throw new UsageException(name + " is required");
        }
        return Path.of(values.get(name)).toAbsolutePath();
    }

    private static Optional<Long> number(Map<String, String> values, String name) throws UsageException {
        try {
            return Optional.ofNullable(values.get(name)).map(Long::parseUnsignedLong);
        } catch (NumberFormatException error) {
            throw new UsageException(name + " needs a number that is not negative, but got " + values.get(name));
        }
    }
}
