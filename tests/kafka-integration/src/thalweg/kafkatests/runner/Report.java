package thalweg.kafkatests.runner;

import java.util.ArrayList;
import java.util.EnumMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import thalweg.kafkatests.runner.ExpectedFailures.Category;
import thalweg.kafkatests.runner.ExpectedFailures.Entry;

/**
 * Compares results with the expected failures, and prints them in the format of {@code cargo test}. No test is printed
 * as ignored, because CI treats that as a skipped test.
 */
final class Report {
    enum Verdict { AS_EXPECTED, UNEXPECTED }

    private final ExpectedFailures expectedFailures;

    private int passed;
    private int cannotRun;
    private final Map<Category, Integer> failedAsExpected = new EnumMap<>(Category.class);
    private final List<String> unexpected = new ArrayList<>();

    /** Includes the tests that the time budget kept from starting. */
    private final Set<TestName> reportedTests = new HashSet<>();
    private final Set<String> classesNotFinished = new HashSet<>();
    private final Set<String> classesNotStarted = new HashSet<>();

    Report(ExpectedFailures expectedFailures) {
        this.expectedFailures = expectedFailures;
    }

    synchronized Verdict add(TestResult result) {
        TestName name = result.name();
        reportedTests.add(name);
        reportedTests.add(name.withoutInvocation());

        return switch (result.outcome()) {
            case PASSED -> addPass(name);
            case FAILED -> addFailure(name, result.reason());
            case CANNOT_RUN -> addCannotRun(name, result.reason());
            case NOT_STARTED -> {
                classesNotFinished.add(name.className());
                yield Verdict.AS_EXPECTED;
            }
        };
    }

    synchronized void addClassNotStarted(String className) {
        classesNotStarted.add(className);
    }

    /** Reports each pattern that selected no test, unless the time budget may be the cause. */
    synchronized void checkPatternsMatched(List<TestPattern> patterns) {
        for (TestPattern pattern : patterns) {
            boolean matched = reportedTests.stream().anyMatch(pattern::matches);
            boolean mayMatchLater = classesNotStarted.stream().anyMatch(pattern::matchesClass);
            if (!matched && !mayMatchLater) {
                addUnexpected(pattern.text(), pattern.text(), "the pattern matches no test");
            }
        }
    }

    /** Reports each expected failure that the patterns select, but that has no result. */
    synchronized void checkExpectedFailuresExist(List<TestPattern> patterns) {
        for (Entry entry : expectedFailures.entries()) {
            TestName name = entry.name();
            boolean isSelected = patterns.stream().anyMatch(pattern -> pattern.matches(name));
            boolean ranOutOfTime =
                classesNotStarted.contains(name.className()) || classesNotFinished.contains(name.className());

            if (isSelected && !ranOutOfTime && !reportedTests.contains(name)) {
                addUnexpected(name, "is listed in " + ExpectedFailures.FILE_NAME + ", but has no result");
            }
        }
    }

    synchronized boolean isSuccess() {
        return unexpected.isEmpty();
    }

    synchronized void printSummary() {
        System.out.println();
        if (!unexpected.isEmpty()) {
            System.out.println("failures:");
            unexpected.forEach(name -> System.out.println("    " + name));
            System.out.println();
        }

        if (!classesNotStarted.isEmpty() || !classesNotFinished.isEmpty()) {
            System.out.printf(
                "time budget used up: %d classes were not started, and %d were not finished%n",
                classesNotStarted.size(), classesNotFinished.size());
        }

        int expectedCount = failedAsExpected.values().stream().mapToInt(Integer::intValue).sum();
        String byCategory = failedAsExpected.entrySet().stream()
            .map(count -> count.getKey().label + ": " + count.getValue())
            .collect(Collectors.joining(", ", " (", ")"));
        System.out.printf(
            "summary: %d passed; %d failed as expected%s; %d cannot run; %d unexpected%n",
            passed, expectedCount, expectedCount == 0 ? "" : byCategory, cannotRun, unexpected.size());

        System.out.printf(
            "test result: %s. %d passed; %d failed; 0 ignored%n",
            isSuccess() ? "ok" : "FAILED", passed, unexpected.size());
    }

    private Verdict addPass(TestName name) {
        boolean mustFail = expectedFailures.find(name).filter(entry -> !entry.isTimingDependent()).isPresent();
        if (mustFail) {
            return addUnexpected(name, "passed, so remove it from " + ExpectedFailures.FILE_NAME);
        }

        passed++;
        System.out.println("test " + name + " ... ok");
        return Verdict.AS_EXPECTED;
    }

    private Verdict addFailure(TestName name, String reason) {
        Optional<Entry> entry = expectedFailures.find(name);
        if (entry.isEmpty()) {
            return addUnexpected(name, reason);
        }

        Category category = entry.get().category();
        if (category == Category.CANNOT_RUN) {
            return addCannotRun(name, entry.get().reason());
        }

        failedAsExpected.merge(category, 1, Integer::sum);
        System.out.println("test " + name + " ... expected failure: " + category.label);
        return Verdict.AS_EXPECTED;
    }

    private Verdict addCannotRun(TestName name, String reason) {
        cannotRun++;
        System.out.println("test " + name + " ... cannot run: " + reason);
        return Verdict.AS_EXPECTED;
    }

    private Verdict addUnexpected(TestName name, String reason) {
        return addUnexpected(name.toString(), name.withoutInvocation().toString(), reason);
    }

    private Verdict addUnexpected(String name, String pattern, String reason) {
        unexpected.add(name);
        System.out.println("test " + name + " ... FAILED: " + reason);
        System.out.println("    repeat: cargo xtask kafka-tests '" + pattern + "'");
        return Verdict.UNEXPECTED;
    }
}
