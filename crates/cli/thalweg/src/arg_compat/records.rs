//! Translates the options of kcat and rpk that have another meaning in `produce` and `consume`.

use clap::Command;
use std::ffi::OsString;

/// Rewrites the arguments of `consume`. In kcat and rpk, `-o` is the offset. Here it is the output format, so `-o` with
/// any other value than a format becomes `--from` or `--until`.
pub(super) fn translate_consume(words: Vec<OsString>) -> Vec<OsString> {
    let has_until = words.iter().any(is_until);
    let (mut translated, mut words) = (Vec::new(), words.into_iter().peekable());
    while let Some(word) = words.next() {
        let next = words
            .peek()
            .and_then(|next| next.to_str())
            .filter(|next| !matches!(*next, "text" | "json"));
        match (word.to_str(), next) {
            (Some("--"), _) => translated.extend([word].into_iter().chain(words.by_ref())),
            (Some("-o"), Some(offset)) => {
                translated.extend(offset_options(offset).into_iter().map(OsString::from));
                words.next();
            }
            (Some("-J"), _) => translated.push("--output=json".into()),
            (Some("-e"), _) if !has_until => translated.push("--until=end".into()),
            (Some("-e"), _) => {}
            (Some("--read-committed"), _) => translated.push("--isolation=read_committed".into()),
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
    let is_simple = |text: &str| {
        matches!(text, "" | "start" | "end") || text.bytes().all(|byte| byte.is_ascii_digit())
    };
    match offset
        .split_once(':')
        .filter(|(from, until)| is_simple(from) && is_simple(until))
    {
        Some((from, until)) => {
            let options = [("from", from), ("until", until)]
                .into_iter()
                .filter(|(_, value)| !value.is_empty());
            options
                .map(|(name, value)| format!("--{name}={value}"))
                .collect()
        }
        None => vec![format!("--from={offset}")],
    }
}

/// Returns whether the arguments of `produce` have kcat's form `-t TOPIC FILE`, without an input format. kcat sends
/// such a file as one record, and `produce` would send each line, so the command line must be rejected.
pub(super) fn is_ambiguous_file(command: &Command, words: &[OsString]) -> bool {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let is_flag = |word: &str| {
        let mut flags = command
            .get_arguments()
            .filter(|arg| !arg.get_action().takes_values());
        let long = word.strip_prefix("--");
        flags.any(|flag| {
            (long.is_some() && flag.get_long() == long)
                || flag
                    .get_short()
                    .is_some_and(|short| word == format!("-{short}"))
        })
    };
    let takes_next = |word: &str| {
        word.starts_with('-')
            && (word.len() == 2 || word.starts_with("--"))
            && !word.contains('=')
            && !is_flag(word)
    };
    let is_file =
        |at: usize| !words[at].starts_with('-') && (at == 0 || !takes_next(&words[at - 1]));
    let has_format = words
        .iter()
        .any(|word| word.starts_with("-i") || word.starts_with("--input"));
    words.iter().any(|word| word == "-t") && !has_format && (0..words.len()).any(is_file)
}
