package thalweg.kafkatests.runner;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The contents of {@code expected-failures.txt}. The header of that file describes its format. */
final class ExpectedFailures {
    static final String FILE_NAME = "expected-failures.txt";

    private static final String TIMING_DEPENDENT = " (timing-dependent)";

    enum Category {
        DIFFERENCE("[Deliberate differences]", "deliberate difference"),
        FAULT("[Faults in Thalweg]", "fault in Thalweg"),
        KAFKA_TOO("[Fail with Kafka 4.4 too]", "fails with Kafka 4.4 too"),
        TIMING("[Timing assumptions of the test]", "timing assumption"),
        CANNOT_RUN("[Cannot run]", "cannot run");

        final String heading;
        final String label;

        Category(String heading, String label) {
            this.heading = heading;
            this.label = label;
        }
    }

    record Entry(TestName name, Category category, String reason, boolean isTimingDependent) {}

    private final Map<TestName, Entry> entries = new LinkedHashMap<>();

    static ExpectedFailures none() {
        return new ExpectedFailures();
    }

    static ExpectedFailures read(Path file) throws IOException, UsageException {
        ExpectedFailures failures = new ExpectedFailures();
        Category category = null;
        List<String> reason = new ArrayList<>();

        List<String> lines = Files.readAllLines(file);
        for (int index = 0; index < lines.size(); index++) {
            String line = lines.get(index);
            try {
                if (line.isBlank() || line.startsWith("#")) {
                    reason.clear();
                } else if (line.startsWith("[")) {
                    category = parseHeading(line);
                } else if (line.startsWith(" ")) {
                    failures.add(line.strip(), category, String.join(" ", reason));
                } else {
                    reason.add(line);
                }
            } catch (IllegalArgumentException error) {
                throw new UsageException(file + ":" + (index + 1) + ": " + error.getMessage());
            }
        }
        return failures;
    }

    Collection<Entry> entries() {
        return entries.values();
    }

    /** Returns the entry for this invocation, or else the entry for all invocations of its method. */
    Optional<Entry> find(TestName test) {
        return Optional.ofNullable(entries.getOrDefault(test, entries.get(test.withoutInvocation())));
    }

    private void add(String line, Category category, String reason) {
        if (category == null || reason.isEmpty()) {
            throw new IllegalArgumentException("a test needs a heading and a reason above it");
        }

        boolean isTimingDependent = line.endsWith(TIMING_DEPENDENT);
        TestName name = TestName.parse(line.replace(TIMING_DEPENDENT, ""));
        if (entries.containsKey(name)) {
            throw new IllegalArgumentException(name + " is listed twice");
        }

        entries.put(name, new Entry(name, category, reason, isTimingDependent));
    }

    private static Category parseHeading(String line) {
        for (Category category : Category.values()) {
            if (category.heading.equals(line)) {
                return category;
            }
        }
        throw new IllegalArgumentException("unknown heading " + line);
    }
}
