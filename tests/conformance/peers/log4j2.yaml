# Logs only warnings and the line that reports that the broker has started. Logs go to stderr because a tool's stdout is
# its result. `follow` lets the JVM that runs the tools capture their logs.
Configuration:
  Appenders:
    Console: { name: STDERR, target: SYSTEM_ERR, follow: true, PatternLayout: { pattern: "%d %p %c: %m%n" } }
  Loggers:
    Root: { level: WARN, AppenderRef: { ref: STDERR } }
    Logger:
      - { name: kafka.server.KafkaRaftServer, level: INFO }
