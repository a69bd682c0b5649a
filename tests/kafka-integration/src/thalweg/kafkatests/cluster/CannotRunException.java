package thalweg.kafkatests.cluster;

import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;

/** Ends a test that needs something that a broker in another process cannot provide. */
public final class CannotRunException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    /** A test that expects an exception may catch this one and pass. That must not count as a pass. */
    private static final AtomicReference<String> FIRST_REASON = new AtomicReference<>();

    private CannotRunException(String reason) {
        super(reason);
    }

    /** Returns an exception to throw, and remembers the reason for {@link #takeFirstReason}. */
    public static CannotRunException because(String reason) {
        FIRST_REASON.compareAndSet(null, reason);
        return new CannotRunException(reason);
    }

    /** Returns an exception for a test that uses {@code member}, which is an internal part of Kafka's server. */
    public static CannotRunException usesInternal(String member) {
        return because("needs the broker inside the JVM (" + member + ")");
    }

    /** Returns the reason of the first exception since the previous call. */
    public static Optional<String> takeFirstReason() {
        return Optional.ofNullable(FIRST_REASON.getAndSet(null));
    }
}
