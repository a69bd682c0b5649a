package thalweg.kafkatests.runner;

import java.util.OptionalInt;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The name of a test, written as {@code class#method} or {@code class#method[invocation]}.
 *
 * @param invocation counts the invocations of a method with several configurations or arguments, starting at 1
 */
record TestName(String className, String method, OptionalInt invocation) {
    /** Takes the place of the method when a class fails outside its tests. */
    private static final String WHOLE_CLASS = "*";
    private static final Pattern SYNTAX = Pattern.compile("([\\w.]+)#([\\w*]+)(?:\\[(\\d+)])?");

    static TestName ofClass(String className) {
        return new TestName(className, WHOLE_CLASS, OptionalInt.empty());
    }

    static TestName parse(String text) {
        Matcher parts = SYNTAX.matcher(text);
        if (!parts.matches()) {
            throw new IllegalArgumentException("`" + text + "` is not a test name");
        }

        String number = parts.group(3);
        OptionalInt invocation = number == null ? OptionalInt.empty() : OptionalInt.of(Integer.parseInt(number));
        return new TestName(parts.group(1), parts.group(2), invocation);
    }

    TestName withoutInvocation() {
        return new TestName(className, method, OptionalInt.empty());
    }

    /** Returns the name of the test's directory inside the directory of its class. */
    String directoryName() {
        return invocation.isPresent() ? method + "-" + invocation.getAsInt() : method;
    }

    @Override
    public String toString() {
        String name = className + "#" + method;
        return invocation.isPresent() ? name + "[" + invocation.getAsInt() + "]" : name;
    }
}
