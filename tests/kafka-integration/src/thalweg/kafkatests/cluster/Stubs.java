package thalweg.kafkatests.cluster;

import java.util.Map;
import org.mockito.MockMakers;
import org.mockito.Mockito;
import org.mockito.invocation.InvocationOnMock;
import org.mockito.stubbing.Answer;

/** Creates objects of Kafka's server classes that implement only some methods. Any other method ends the test. */
final class Stubs {
    private Stubs() {}

    /** Returns an object that answers the methods named in {@code methods}. */
    static <T> T of(Class<T> type, Map<String, Answer<?>> methods) {
        return of(type, call -> methods.getOrDefault(call.getMethod().getName(), Stubs::unsupported).answer(call));
    }

    /** Returns an object that passes every call to {@code answer}. */
    static <T> T of(Class<T> type, Answer<?> answer) {
        Answer<?> withToString = call -> {
            boolean isToString = call.getMethod().getName().equals("toString");
            return isToString ? "stub of " + type.getSimpleName() : answer.answer(call);
        };

        return Mockito.mock(
            type, Mockito.withSettings().mockMaker(MockMakers.SUBCLASS).stubOnly().defaultAnswer(withToString));
    }

    /** Ends the test because it has called a method that the stub cannot answer. */
    static Object unsupported(InvocationOnMock call) {
        String type = call.getMethod().getDeclaringClass().getSimpleName();
        throw CannotRunException.usesInternal(type + "." + call.getMethod().getName());
    }
}
