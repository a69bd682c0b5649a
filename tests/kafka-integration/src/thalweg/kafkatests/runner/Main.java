package thalweg.kafkatests.runner;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.common.utils.Utils;
import thalweg.kafkatests.cluster.ChildProcesses;
import thalweg.kafkatests.cluster.Server;
import thalweg.kafkatests.runner.Report.Verdict;
import thalweg.kafkatests.runner.TestResult.Outcome;

/**
 * Runs Apache Kafka's integration tests against external nodes. Each class gets its own JVM, so the clients and global
 * settings that one class leaves behind cannot affect another.
 */
public final class Main {
    private static final int EXIT_FAILED = 1;
    private static final int EXIT_USAGE = 2;
    private static final String CLASSES_FILE = "classes.txt";

    private final Options options;
    private final List<TestPattern> patterns;
    private final Instant deadline;
    private final Report report;

    private Main(Options options) throws IOException, UsageException {
        this.options = options;
        this.patterns = options.patterns().isEmpty() ? List.of(TestPattern.ALL) : options.patterns();
        this.deadline = options.budget().map(Instant.now()::plus).orElse(Instant.MAX);

        ExpectedFailures expectedFailures = options.server().kind() == Server.Kind.THALWEG
            ? ExpectedFailures.read(options.suiteDir().resolve(ExpectedFailures.FILE_NAME))
            : ExpectedFailures.none();
        this.report = new Report(expectedFailures);
    }

    public static void main(String[] arguments) {
        try {
            boolean isSuccess = new Main(Options.parse(arguments)).run();
            System.exit(isSuccess ? 0 : EXIT_FAILED);
        } catch (UsageException error) {
            System.err.println("error: " + error.getMessage());
            System.err.println(Options.USAGE);
            System.exit(EXIT_USAGE);
        } catch (Throwable error) {
            // The thread pools would otherwise keep this JVM and its children alive.
            error.printStackTrace();
            System.exit(EXIT_FAILED);
        }
    }

    private boolean run() throws IOException, UsageException, InterruptedException, ExecutionException {
        List<String> classes = selectClasses();
        options.seed().ifPresent(seed -> Collections.shuffle(classes, new Random(seed)));
        System.out.println("running " + classes.size() + " test classes in " + options.workDir());

        List<Callable<Void>> tasks = new ArrayList<>();
        for (String className : classes) {
            tasks.add(() -> {
                runClass(className);
                return null;
            });
        }
        for (Future<Void> task : Executors.newFixedThreadPool(options.jobs()).invokeAll(tasks)) {
            task.get();
        }

        report.checkPatternsMatched(patterns);
        report.checkExpectedFailuresExist(patterns);
        report.printSummary();
        return report.isSuccess();
    }

    private List<String> selectClasses() throws IOException, UsageException {
        List<String> listed = Files.readAllLines(options.suiteDir().resolve(CLASSES_FILE)).stream()
            .filter(line -> !line.isBlank() && !line.startsWith("#"))
            .toList();

        for (TestPattern pattern : patterns) {
            if (listed.stream().noneMatch(pattern::matchesClass)) {
                throw new UsageException("`" + pattern.text() + "` matches no class in " + CLASSES_FILE);
            }
        }

        return listed.stream()
            .filter(className -> patterns.stream().anyMatch(pattern -> pattern.matchesClass(className)))
            .collect(Collectors.toCollection(ArrayList::new));
    }

    /** Runs one class, and keeps only the files that explain its unexpected results. */
    private void runClass(String className) throws IOException, InterruptedException {
        if (Instant.now().isAfter(deadline)) {
            report.addClassNotStarted(className);
            return;
        }

        Path classDir = options.workDir().resolve(className);
        Path tempDir = classDir.resolve("tmp");
        Utils.delete(classDir.toFile());
        Files.createDirectories(tempDir);

        Path logFile = classDir.resolve("jvm.log");
        ProcessBuilder builder = new ProcessBuilder(classRunnerCommand(className, tempDir))
            .directory(classDir.toFile())
            .redirectError(logFile.toFile());
        Process jvm = ChildProcesses.start(builder);

        Verdict verdict = reportResults(jvm, classDir);

        int exitCode = jvm.waitFor();
        if (exitCode != 0) {
            String reason = "the JVM exited with " + exitCode + ", see " + logFile;
            verdict = report.add(new TestResult(TestName.ofClass(className), Outcome.FAILED, reason));
        }

        if (verdict == Verdict.AS_EXPECTED) {
            Utils.delete(classDir.toFile());
        }
    }

    /** Reports results until the JVM exits, and returns whether all of them were expected. */
    private Verdict reportResults(Process jvm, Path classDir) throws IOException {
        Verdict classVerdict = Verdict.AS_EXPECTED;

        try (BufferedReader output = jvm.inputReader()) {
            for (String line = output.readLine(); line != null; line = output.readLine()) {
                Optional<TestResult> result = TestResult.fromLine(line);
                if (result.isEmpty()) {
                    System.err.println(line);
                } else if (report.add(result.get()) == Verdict.UNEXPECTED) {
                    classVerdict = Verdict.UNEXPECTED;
                } else {
                    Utils.delete(classDir.resolve(result.get().name().directoryName()).toFile());
                }
            }
        }
        return classVerdict;
    }

    private List<String> classRunnerCommand(String className, Path tempDir) {
        String classPath = Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
            .map(entry -> Path.of(entry).toAbsolutePath().toString())
            .collect(Collectors.joining(File.pathSeparator));

        List<String> command = ChildProcesses.javaCommand();
        command.add("-Djava.io.tmpdir=" + tempDir);
        // Without this, Mockito starts another JVM to attach its agent.
        command.add("-Djdk.attach.allowAttachSelf=true");
        command.addAll(List.of("-cp", classPath, ClassRunner.class.getName()));

        command.addAll(List.of(options.server().kind().name(), options.server().path().toString()));
        command.addAll(List.of(deadline.toString(), className));
        patterns.forEach(pattern -> command.add(pattern.text()));
        return command;
    }
}
