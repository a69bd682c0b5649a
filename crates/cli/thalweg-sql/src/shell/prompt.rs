//! Interactive SQL prompt with multi-line statements, history and completion.

use super::help::is_help;
use cli_common::output::Failure;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use sql_planner::{Catalog, StatementOutcome};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// SQL keywords that start statements or clauses.
const KEYWORDS: &[&str] = &[
    "ADVANCE BY",
    "ALL",
    "ALTER",
    "AND",
    "AS",
    "BEGIN",
    "BETWEEN",
    "CASE",
    "CAST",
    "CHANGES",
    "COLUMN",
    "COPY",
    "CREATE",
    "DELETE TOPIC",
    "DESCRIBE",
    "DISTINCT",
    "DROP",
    "ELSE",
    "EMIT",
    "END",
    "EXPLAIN",
    "FINAL",
    "FROM",
    "FULL",
    "GRACE PERIOD",
    "GROUP BY",
    "HAVING",
    "HOPPING",
    "IF EXISTS",
    "IF NOT EXISTS",
    "IN",
    "INNER",
    "INSERT INTO",
    "IS",
    "JOIN",
    "KEY",
    "LEFT",
    "LIKE",
    "LIMIT",
    "MATERIALIZED VIEW",
    "NOT",
    "NULL",
    "ON",
    "OR",
    "ORDER BY",
    "PARTITION BY",
    "PAUSE",
    "PRIMARY KEY",
    "PRINT",
    "QUERIES",
    "RENAME TO",
    "REPLACE",
    "RESUME",
    "RIGHT",
    "SELECT",
    "SESSION",
    "SET",
    "SHOW",
    "SIZE",
    "STREAM",
    "STREAMS",
    "TABLE",
    "TABLES",
    "TERMINATE",
    "THEN",
    "TOPICS",
    "TUMBLING",
    "UNION ALL",
    "UNSET",
    "VALUES",
    "VIEW",
    "VIEWS",
    "WHEN",
    "WHERE",
    "WINDOW",
    "WITH",
    "WITHIN",
];
/// Name of the history file in the user's home directory.
const HISTORY_FILE: &str = ".thalweg_sql_history";

pub(super) struct Prompt {
    editor: Editor<CompletionWords, FileHistory>,
    /// Path of the history file. `None` if the user has no home directory.
    history_path: Option<PathBuf>,
}

/// The result of reading from the prompt.
pub(super) enum PromptInput {
    Text(String),
    /// The user discarded the current input (Ctrl-C).
    Canceled,
    /// End of input (Ctrl-D).
    End,
}

impl Prompt {
    pub(super) fn new() -> Result<Prompt, Failure> {
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .history_ignore_space(true)
            .build();
        let mut editor = Editor::with_config(config).map_err(prompt_failure)?;

        let history_path = std::env::home_dir().map(|home| home.join(HISTORY_FILE));
        if let Some(history_path) = &history_path
            && history_path.exists()
        {
            editor.load_history(history_path).map_err(prompt_failure)?;
        }

        Ok(Prompt {
            editor,
            history_path,
        })
    }

    /// Sets the names of streams, tables and columns that tab completion offers.
    pub(super) fn set_names(&mut self, names: Vec<String>) {
        self.editor
            .set_helper(Some(CompletionWords::with_names(names)));
    }

    /// Reads input from the prompt until a semicolon ends the statement.
    pub(super) fn read(&mut self) -> Result<PromptInput, Failure> {
        let text = match self.editor.readline("sql> ") {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => return Ok(PromptInput::Canceled),
            Err(ReadlineError::Eof) => return Ok(PromptInput::End),
            Err(error) => return Err(prompt_failure(error)),
        };

        if !text.trim().is_empty() {
            self.add_to_history(text.trim_end())
                .map_err(prompt_failure)?;
        }
        Ok(PromptInput::Text(text))
    }

    fn add_to_history(&mut self, text: &str) -> Result<(), ReadlineError> {
        self.editor.add_history_entry(text)?;

        if let Some(history) = &self.history_path {
            // Save immediately, because the terminal may be closed at any time.
            self.editor.append_history(history)?;
        }
        Ok(())
    }
}

fn prompt_failure(error: ReadlineError) -> Failure {
    Failure::msg(format!("the interactive prompt failed: {error}"))
}

/// Completion candidates.
#[derive(Default)]
struct CompletionWords(BTreeSet<String>);

impl CompletionWords {
    fn with_names(names: Vec<String>) -> CompletionWords {
        let mut words: BTreeSet<String> = KEYWORDS.iter().map(|word| (*word).to_owned()).collect();
        words.extend(names);
        if let Ok(StatementOutcome::Table { rows, .. }) =
            Catalog::new(|| 0).execute("SHOW FUNCTIONS")
        {
            words.extend(rows.into_iter().filter_map(|row| row.into_iter().next()));
        }
        CompletionWords(words)
    }

    /// Returns the start of the word before the cursor and its completions, in the letter case the user typed.
    fn completions(&self, text: &str) -> (usize, Vec<String>) {
        let before_word = text.trim_end_matches(|c: char| c.is_alphanumeric() || c == '_');
        let start = before_word.len();
        let prefix = &text[start..];
        if prefix.is_empty() {
            return (start, Vec::new());
        }

        let uppercase_prefix = prefix.to_uppercase();
        let mut candidates = Vec::new();
        for word in &self.0 {
            if word.to_uppercase().starts_with(&uppercase_prefix) {
                candidates.push(word.clone());
            }
        }

        if prefix.chars().any(char::is_lowercase) {
            candidates = candidates.iter().map(|word| word.to_lowercase()).collect();
        }
        (start, candidates)
    }
}

impl Helper for CompletionWords {}

impl Highlighter for CompletionWords {}

impl Hinter for CompletionWords {
    type Hint = String;
}

impl Completer for CompletionWords {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.completions(&line[..pos]))
    }
}

impl Validator for CompletionWords {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let text = context.input().trim_end();
        let is_complete = text.is_empty() || text.ends_with(';') || is_help(text);
        Ok(if is_complete {
            ValidationResult::Valid(None)
        } else {
            ValidationResult::Incomplete
        })
    }
}

#[cfg(test)]
mod tests {
    use super::CompletionWords;

    #[test]
    fn completion_preserves_typed_letter_case() {
        let words =
            CompletionWords::with_names(["RIDES", "CITY", "KM"].map(str::to_owned).to_vec());
        for (text, start, expected) in [
            ("SEL", 0, vec!["SELECT"]),
            ("select ci", 7, vec!["city"]),
            ("SELECT UCAS", 7, vec!["UCASE"]),
            ("select km from rid", 15, vec!["rides"]),
            ("SELECT '\u{e4}' AS a, KM", 18, vec!["KM"]),
            ("SELECT ", 7, vec![]),
        ] {
            assert_eq!(
                words.completions(text),
                (start, expected.into_iter().map(str::to_owned).collect()),
                "{text}"
            );
        }
    }
}
