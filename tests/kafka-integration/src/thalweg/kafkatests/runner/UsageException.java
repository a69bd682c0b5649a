package thalweg.kafkatests.runner;

/** An error in the command line or in a file of the suite. */
final class UsageException extends Exception {
    private static final long serialVersionUID = 1L;

    UsageException(String message) {
        super(message);
    }
}
