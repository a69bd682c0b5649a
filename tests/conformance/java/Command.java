import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/**
 * One command of {@link Peer}, run on its own thread in its own thread group.
 *
 * The thread group identifies what belongs to the command. Output that its threads print while it runs is its response,
 * and threads that outlive it count as leaked. Clients started by earlier commands keep logging; their output goes to
 * the JVM's log, not into a response.
 */
final class Command extends ThreadGroup {
    /** A command's code. */
    interface Work {
        void run() throws Throwable;
    }

    /** Carries a tool's exit request. Extends Error so that a tool's "catch (Exception)" does not intercept it. */
    private static final class ExitAsked extends Error {
        final int code;

        ExitAsked(int code, String message) {
            super(message);
            this.code = code;
        }
    }

    /** Exit code of a command that threw an exception. */
    private static final int THREW = 99;
    /** Shared threads that the JVM starts once, in the group of the first command that needs them. */
    private static final String OF_THE_JVM = "ForkJoinPool.commonPool-worker-";

    /** Captured stdout and stderr; null after they have been collected. */
    private ByteArrayOutputStream out = new ByteArrayOutputStream();
    private ByteArrayOutputStream err = new ByteArrayOutputStream();
    private ExitAsked asked;
    /** Shutdown hooks registered by the command's tool, such as closing a producer. */
    private final List<Runnable> hooks = new CopyOnWriteArrayList<>();

    Command(List<String> words) {
        super(String.join(" ", words));
    }

    /**
     * Routes System.out and System.err to the command that owns the printing thread, or to `log` if that command has
     * already responded.
     */
    static void route(PrintStream log) {
        System.setOut(new PrintStream(new Routed(log, false), true, StandardCharsets.UTF_8));
        System.setErr(new PrintStream(new Routed(log, true), true, StandardCharsets.UTF_8));
    }

    /** Returns the command that directly or indirectly started this thread, or null for a JVM thread. */
    private static Command current() {
        ThreadGroup group = Thread.currentThread().getThreadGroup();
        while (group != null && !(group instanceof Command)) {
            group = group.getParent();
        }
        return (Command) group;
    }

    /**
     * Replaces System.exit. Only a command's first exit counts: even a tool that catches every Throwable would have
     * terminated at that point.
     */
    static void exit(int code, String message) {
        ExitAsked exit = new ExitAsked(code, message);
        Command command = current();
        ExitAsked first = command == null ? exit : command.first(exit);
        if (first == exit && message != null) {
            System.err.println(message);
        }
        throw first;
    }

    /** Replaces a JVM shutdown hook, because the JVM keeps running after the command ends. */
    static void atEnd(String name, Runnable hook) {
        Command command = current();
        if (command == null) {
            throw new IllegalStateException("the hook " + name + " belongs to no command");
        }
        command.hooks.add(hook);
    }

    private synchronized ExitAsked first(ExitAsked exit) {
        asked = asked == null ? exit : asked;
        return asked;
    }

    /**
     * Runs the command and writes the response: a line "answer NUMBER CODE OUT ERR", then OUT bytes of stdout and ERR
     * bytes of stderr.
     */
    void answer(String number, Work work, OutputStream answers) throws IOException, InterruptedException {
        int[] code = {0};
        Thread thread = new Thread(this, () -> {
            code[0] = codeOf(work);
            hooks.forEach(hook -> codeOf(hook::run));
        }, getName());
        thread.start();
        thread.join();
        byte[] printed;
        byte[] logged;
        synchronized (this) {
            // Copy the output before measuring it: a client that the command started may still be printing.
            printed = out.toByteArray();
            logged = err.toByteArray();
            out = null;
            err = null;
            code[0] = asked == null ? code[0] : asked.code;
        }
        String header = "answer " + number + " " + code[0] + " " + printed.length + " " + logged.length + "\n";
        answers.write(header.getBytes(StandardCharsets.UTF_8));
        answers.write(printed);
        answers.write(logged);
        answers.flush();
    }

    private static int codeOf(Work work) {
        try {
            work.run();
            return 0;
        } catch (ExitAsked exit) {
            return exit.code;
        } catch (Throwable problem) {
            problem.printStackTrace();
            return THREW;
        }
    }

    /** Captures output and returns true, or returns false if the command has already responded. */
    private synchronized boolean takes(boolean isError, byte[] bytes, int from, int len) {
        ByteArrayOutputStream into = isError ? err : out;
        if (into != null) {
            into.write(bytes, from, len);
        }
        return into != null;
    }

    /** Returns the command's live threads. */
    List<Thread> threads() {
        Thread[] threads = new Thread[activeCount() + 16];
        int count = enumerate(threads);
        return Arrays.stream(threads, 0, count).filter(thread -> thread.isAlive() && !thread.getName().startsWith(OF_THE_JVM)).toList();
    }

    /** Routes each write according to the calling thread. */
    private static final class Routed extends OutputStream {
        private final PrintStream log;
        private final boolean isError;

        Routed(PrintStream log, boolean isError) {
            this.log = log;
            this.isError = isError;
        }

        @Override
        public void write(int one) {
            write(new byte[] {(byte) one}, 0, 1);
        }

        @Override
        public void write(byte[] bytes, int from, int len) {
            Command command = current();
            if (command == null || !command.takes(isError, bytes, from, len)) {
                log.write(bytes, from, len);
            }
        }
    }
}
