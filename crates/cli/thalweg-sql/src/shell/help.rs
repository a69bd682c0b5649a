//! The shell's `help` command.

/// The output of `help`.
pub(super) const HELP: &str = r"End each statement with a semicolon. Tab completes names, Ctrl-C cancels, and Ctrl-D exits.

Explore
  SHOW {TOPICS | STREAMS | TABLES | VIEWS | QUERIES | FUNCTIONS};
  DESCRIBE name;                               List the columns of a stream, table or view
  DESCRIBE FUNCTION name;                      Show how to call a function
  PRINT topic FROM BEGINNING LIMIT 10;         Show the records of a topic

Query
  SELECT .. FROM name ..;                      Query the current records of a topic, stream, table or view
  SELECT .. FROM name .. EMIT CHANGES;         Follow new records until you press Ctrl-C
  EXPLAIN SELECT ..;                           Show the plan of a query
  COPY (SELECT ..) TO 'file.csv';              Write a result to a local file

Create and change
  CREATE STREAM name (column type, ..) WITH (KAFKA_TOPIC = 'topic', VALUE_FORMAT = 'JSON');
  CREATE TABLE name (column type PRIMARY KEY, ..) WITH (KAFKA_TOPIC = 'topic', VALUE_FORMAT = 'JSON');
  CREATE VIEW name AS SELECT ..;               Name a query
  CREATE MATERIALIZED VIEW name AS SELECT ..;  Keep the result of a query up to date
  INSERT INTO name VALUES (..), (..);          Produce records
  ALTER TABLE name RENAME TO new_name;         Rename a stream, table or view
  DROP {STREAM | TABLE | VIEW | MATERIALIZED VIEW} name;
  {PAUSE | RESUME | TERMINATE} query_id;       Control a query that SHOW QUERIES lists

For the options of this command, run thalweg sql --help.";

/// Returns whether `text` is the `help` command, which needs no semicolon. psql's spellings are also accepted.
pub(super) fn is_help(text: &str) -> bool {
    let command = text.trim().trim_end_matches(';').trim_end();

    ["help", r"\?", r"\h"]
        .iter()
        .any(|known| command.eq_ignore_ascii_case(known))
}
