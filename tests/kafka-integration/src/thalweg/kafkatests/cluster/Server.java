package thalweg.kafkatests.cluster;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * The server under test.
 *
 * @param path the Thalweg binary, or the directory that contains Kafka's jars
 */
public record Server(Kind kind, Path path) {
    public enum Kind { THALWEG, KAFKA }

    /** Returns the command that formats a node's storage, unless it is already formatted. */
    List<String> formatCommand(Path configFile, List<String> options) {
        List<String> command = switch (kind) {
            case THALWEG -> new ArrayList<>(List.of(path.toString(), "storage"));
            case KAFKA -> kafkaCommand("kafka.tools.StorageTool");
        };

        command.addAll(List.of("format", "--config", configFile.toString(), "--ignore-formatted"));
        command.addAll(options);
        return command;
    }

    /** Returns the command that runs a node. */
    List<String> serverCommand(Path configFile) {
        List<String> command = switch (kind) {
            case THALWEG -> new ArrayList<>(List.of(path.toString(), "server", "--config"));
            case KAFKA -> kafkaCommand("kafka.Kafka");
        };

        command.add(configFile.toString());
        return command;
    }

    private List<String> kafkaCommand(String mainClass) {
        List<String> command = ChildProcesses.javaCommand();
        command.addAll(List.of("-cp", path + "/*", mainClass));
        return command;
    }
}
