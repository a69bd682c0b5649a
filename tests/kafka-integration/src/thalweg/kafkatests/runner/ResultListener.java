package thalweg.kafkatests.runner;

import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import thalweg.kafkatests.cluster.CannotRunException;
import thalweg.kafkatests.cluster.CurrentTest;
import thalweg.kafkatests.cluster.Server;
import thalweg.kafkatests.runner.TestResult.Outcome;

/** Prepares each test that JUnit starts, and converts JUnit's events to results. */
final class ResultListener implements TestExecutionListener {
    /** A timeout of JUnit only interrupts the test, which may ignore that. After this time, the JVM exits. */
    private static final Duration HANG_TIMEOUT = Duration.ofMinutes(12);
    private static final int EXIT_HUNG = 3;

    private final Server server;
    private final String className;
    private final PrintStream results;
    private volatile Instant lastStart = Instant.now();

    ResultListener(Server server, String className, PrintStream results) {
        this.server = server;
        this.className = className;
        this.results = results;

        Executors.newSingleThreadScheduledExecutor().scheduleAtFixedRate(this::exitIfHung, 1, 1, TimeUnit.MINUTES);
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        lastStart = Instant.now();
        if (!test.isTest()) {
            return;
        }

        TestName name = name(test);
        System.err.println(lastStart + " starting " + name);
        CurrentTest.set(new CurrentTest(server, Path.of(name.directoryName()).toAbsolutePath()));
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        if (reason.equals(TimeBudget.USED_UP)) {
            send(new TestResult(name(test), Outcome.NOT_STARTED, reason));
        } else {
            send(new TestResult(name(test), Outcome.CANNOT_RUN, "is disabled in Kafka"));
        }
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult execution) {
        Optional<String> caughtReason = CannotRunException.takeFirstReason();
        Optional<Throwable> error = execution.getThrowable();

        if (error.isPresent()) {
            error.get().printStackTrace();
            send(resultOfError(name(test), error.get()));
        } else if (caughtReason.isPresent()) {
            send(new TestResult(name(test), Outcome.CANNOT_RUN, caughtReason.get()));
        } else if (test.isTest()) {
            send(new TestResult(name(test), Outcome.PASSED, ""));
        }
    }

    /** Classifies a test by its first error, so that a later one during cleanup cannot hide a real failure. */
    private static TestResult resultOfError(TestName name, Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof CannotRunException) {
                return new TestResult(name, Outcome.CANNOT_RUN, cause.getMessage());
            }
        }
        return new TestResult(name, Outcome.FAILED, error.toString());
    }

    private TestName name(TestIdentifier test) {
        if (!(test.getSource().orElse(null) instanceof MethodSource source)) {
            return TestName.ofClass(className);
        }

        OptionalInt invocation = OptionalInt.empty();
        UniqueId.Segment last = test.getUniqueIdObject().getLastSegment();
        if (last.getType().equals("test-template-invocation")) {
            invocation = OptionalInt.of(Integer.parseInt(last.getValue().replace("#", "")));
        }
        return new TestName(className, source.getMethodName(), invocation);
    }

    private void send(TestResult result) {
        results.println(result.toLine());
        results.flush();
    }

    private void exitIfHung() {
        if (Instant.now().isAfter(lastStart.plus(HANG_TIMEOUT))) {
            System.err.println("the last test has not ended after " + HANG_TIMEOUT.toMinutes() + " minutes");
            Runtime.getRuntime().halt(EXIT_HUNG);
        }
    }
}
