//! Translates the options of kcat and rpk that have another meaning in `produce` and `consume`.

use clap::Command;
use std::ffi::OsString;

/// Rewrites the arguments of `consume`. In kcat and rpk, `-o` is the offset. Here it is the output format, so `-o` with
/// any other value than a format becomes `--from` or `--until`.
pub(super) fn translate_consume(words: Vec<OsString>) -> Vec<OsString> {
    let has_until = words.iter().any(is_until);
    let mut translated = Vec::new();

    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next() {
        match word.to_str() {
            Some("--") => {
                translated.push(word);
                translated.extend(words.by_ref());
            }
            Some("-o") => match words.peek().and_then(|value| value.to_str()) {
                None | Some("text" | "json") => translated.push(word),
                Some(offset) => {
                    translated.extend(offset_options(offset).into_iter().map(OsString::from));
                    words.next();
                }
            },
            Some("-J") => translated.push("--output=json".into()),
            // In kcat, `-e` exits at the end of the partitions. An explicit stop position takes precedence.
            Some("-e") if has_until => {}
            Some("-e") => translated.push("--until=end".into()),
            Some("--read-committed") => translated.push("--isolation=read_committed".into()),
            _ => translated.push(word),
        }
    }

    translated
}

/// Returns whether an argument sets the stop position.
fn is_until(word: &OsString) -> bool {
    word.to_str()
        .is_some_and(|word| word.starts_with("--until") || word.starts_with("e@") || word == ":end")
}

/// Converts an offset of kcat (`e@MILLIS`) or rpk (`FROM:UNTIL`, where either side may be empty) to options. Other text
/// becomes `--from`, which accepts or rejects it.
fn offset_options(offset: &str) -> Vec<String> {
    if let Some(millis) = offset.strip_prefix("e@") {
        return vec![format!("--until=@{millis}")];
    }

    let (from, until) = match offset.split_once(':') {
        Some((from, until)) if is_range_bound(from) && is_range_bound(until) => (from, until),
        _ => return vec![format!("--from={offset}")],
    };

    let mut options = Vec::new();
    if !from.is_empty() {
        options.push(format!("--from={from}"));
    }
    if !until.is_empty() {
        options.push(format!("--until={until}"));
    }
    options
}

fn is_range_bound(text: &str) -> bool {
    matches!(text, "" | "start" | "end") || text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether the arguments of `produce` have kcat's form `-t TOPIC FILE`, without an input format. kcat sends
/// such a file as one record, and `produce` would send each line, so the command line must be rejected.
pub(super) fn is_ambiguous_file(command: &Command, words: &[OsString]) -> bool {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let has_topic_option = words.iter().any(|word| word == "-t");
    let has_format = words
        .iter()
        .any(|word| word.starts_with("-i") || word.starts_with("--input"));
    if !has_topic_option || has_format {
        return false;
    }

    let mut is_option_value = false;
    for word in &words {
        if !word.starts_with('-') && !is_option_value {
            return true;
        }
        is_option_value = takes_next_word(command, word);
    }
    false
}

/// Returns whether `word` is an option whose value is the next argument.
fn takes_next_word(command: &Command, word: &str) -> bool {
    let is_short_option = word.starts_with('-') && word.len() == 2;
    let is_option = is_short_option || word.starts_with("--");

    is_option && !word.contains('=') && !is_flag(command, word)
}

/// Returns whether `word` is one of the command's options that take no value.
fn is_flag(command: &Command, word: &str) -> bool {
    let mut flags = command
        .get_arguments()
        .filter(|arg| !arg.get_action().takes_values());

    flags.any(|flag| {
        let matches_long = flag
            .get_long()
            .is_some_and(|long| word == format!("--{long}"));
        let matches_short = flag
            .get_short()
            .is_some_and(|short| word == format!("-{short}"));
        matches_long || matches_short
    })
}
