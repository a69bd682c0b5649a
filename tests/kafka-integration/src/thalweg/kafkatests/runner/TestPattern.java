package thalweg.kafkatests.runner;

import java.util.regex.Pattern;

/** Selects tests by {@code CLASS} or {@code CLASS#METHOD}. The package is optional, and {@code *} matches any text. */
record TestPattern(String text) {
    static final TestPattern ALL = new TestPattern("*");

    boolean matchesClass(String className) {
        String glob = text.split("#", 2)[0];
        String simpleName = className.substring(className.lastIndexOf('.') + 1);
        return globMatches(glob, className) || globMatches(glob, simpleName);
    }

    boolean matches(TestName test) {
        String[] globs = text.split("#", 2);
        boolean methodMatches = globs.length == 1 || globMatches(globs[1], test.method());
        return methodMatches && matchesClass(test.className());
    }

    private static boolean globMatches(String glob, String name) {
        return name.matches(Pattern.quote(glob).replace("*", "\\E.*\\Q"));
    }
}
