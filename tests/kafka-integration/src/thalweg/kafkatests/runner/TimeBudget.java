package thalweg.kafkatests.runner;

import java.time.Instant;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;

/** A JUnit extension that starts no test after the deadline. */
public final class TimeBudget implements ExecutionCondition {
    static final String DEADLINE_PARAMETER = "thalweg.deadline";
    static final String USED_UP = "the time budget is used up";

    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        Instant deadline = context.getConfigurationParameter(DEADLINE_PARAMETER, Instant::parse).orElseThrow();

        // The class itself stays enabled, so that each of its methods is reported as not started.
        boolean isMethod = context.getTestMethod().isPresent();
        if (isMethod && Instant.now().isAfter(deadline)) {
            return ConditionEvaluationResult.disabled(USED_UP);
        }
        return ConditionEvaluationResult.enabled("there is time left");
    }
}
