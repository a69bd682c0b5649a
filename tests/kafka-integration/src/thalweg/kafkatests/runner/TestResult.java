package thalweg.kafkatests.runner;

import java.util.Optional;

/**
 * What happened to one test. {@link ClassRunner} sends it to {@link Main} as one line.
 *
 * @param reason empty if the test passed
 */
record TestResult(TestName name, Outcome outcome, String reason) {
    enum Outcome {
        PASSED,
        FAILED,
        CANNOT_RUN,
        /** The time budget was used up. */
        NOT_STARTED,
    }

    /** Distinguishes results from the warnings that a JVM prints to the same stream. */
    private static final String LINE_PREFIX = "result\t";
    private static final int MAX_REASON_CHARS = 400;

    TestResult {
        String oneLine = reason.replaceAll("\\s+", " ").strip();
        reason = oneLine.substring(0, Math.min(oneLine.length(), MAX_REASON_CHARS));
    }

    static Optional<TestResult> fromLine(String line) {
        if (!line.startsWith(LINE_PREFIX)) {
            return Optional.empty();
        }

        String[] fields = line.substring(LINE_PREFIX.length()).split("\t", 3);
        return Optional.of(new TestResult(TestName.parse(fields[0]), Outcome.valueOf(fields[1]), fields[2]));
    }

    String toLine() {
        return LINE_PREFIX + name + "\t" + outcome + "\t" + reason;
    }
}
