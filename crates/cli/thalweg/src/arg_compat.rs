//! Accepts command lines written in the style of Kafka's tools, rpk and kcat. Arguments that have a direct equivalent
//! are translated. For other known mistakes, the error includes a hint with the correct command.

mod hints;
mod records;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
use std::ffi::OsString;

/// Global client options that users may put before the subcommand, and whether each takes a value.
const GLOBAL_OPTIONS: [(&str, bool); 14] = [
    ("-b", true),
    ("--bootstrap", true),
    ("--bootstrap-server", true),
    ("--bootstrap-servers", true),
    ("--brokers", true),
    ("--broker-list", true),
    ("-X", true),
    ("--profile", true),
    ("--command-config", true),
    ("-o", true),
    ("--output", true),
    ("--timeout", true),
    ("-v", false),
    ("--verbose", false),
];

/// Shorthand options, each with the two arguments that it expands to.
const OPTION_ALIASES: [(&str, [&str; 2]); 2] = [
    ("--from-beginning", ["--from", "earliest"]),
    ("--json", ["--output", "json"]),
];

/// Rewrites a command line so that clap accepts it. Global options are moved after the subcommand. If Kafka's tools
/// take a name as an option (`--topic rides`) and this CLI takes it as a positional argument, the option is converted
/// to that argument.
pub(crate) fn normalize_args(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let early = count_leading_options(&words);
    let (command, mut end) = leaf_subcommand(root, &words[1 + early..]);
    end += 1;
    let moved: Vec<OsString> = words.drain(1..=early).collect();
    let mut rest = words.split_off(end);
    match words.get(1).and_then(|word| word.to_str()) {
        Some("consume") => rest = records::translate_consume(rest),
        // Leave `-t` in place, so that clap rejects it and the hint explains the choice.
        Some("produce") if records::is_ambiguous_file(command, &rest) => {
            return [words, moved, rest].concat();
        }
        _ => {}
    }
    let (mut named, mut others) = (Vec::new(), Vec::new());
    let mut rest = rest.into_iter();
    while let Some(word) = rest.next() {
        if word == "--" {
            others.push(word);
            others.extend(rest.by_ref());
            break;
        }
        let text = word.to_str().unwrap_or_default();
        let (option, value) = text
            .split_once('=')
            .map_or((text, None), |(option, value)| (option, Some(value)));
        if let Some((_, ours)) = OPTION_ALIASES
            .iter()
            .find(|(theirs, ours)| *theirs == text && has_option(command, ours[0]))
        {
            others.extend(ours.iter().map(OsString::from));
        } else if is_positional_name(command, option) {
            named.extend(value.map(OsString::from).or_else(|| rest.next()));
        } else {
            others.push(word);
        }
    }
    words
        .into_iter()
        .chain(named)
        .chain(moved)
        .chain(others)
        .collect()
}

/// Returns the number of arguments before the subcommand. Returns 0 if any of them is not a global client option or the
/// value of one.
fn count_leading_options(words: &[OsString]) -> usize {
    let mut at = 1;
    while let Some(word) = words
        .get(at)
        .and_then(|word| word.to_str())
        .filter(|word| word.starts_with('-'))
    {
        let option = word.split('=').next().unwrap_or(word);
        match GLOBAL_OPTIONS.iter().find(|(known, _)| *known == option) {
            Some((_, has_value)) => at += 1 + usize::from(*has_value && !word.contains('=')),
            None => return 0,
        }
    }
    // If no subcommand follows, leave the arguments for clap to handle.
    if at < words.len() { at - 1 } else { 0 }
}

/// Returns the innermost subcommand that `words` select, and the number of words used.
fn leaf_subcommand<'c>(root: &'c Command, words: &[OsString]) -> (&'c Command, usize) {
    let mut command = root;
    for (count, word) in words.iter().enumerate() {
        match word.to_str().and_then(|word| command.find_subcommand(word)) {
            Some(found) => command = found,
            None => return (command, count),
        }
    }
    (command, words.len())
}

fn has_option(command: &Command, option: &str) -> bool {
    let is_match = |arg: &Arg| match option.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long)
                || arg
                    .get_all_aliases()
                    .is_some_and(|aliases| aliases.contains(&long))
        }
        None => arg
            .get_short()
            .is_some_and(|short| option.strip_prefix('-') == Some(short.encode_utf8(&mut [0; 4]))),
    };
    command.get_arguments().any(is_match)
}

/// Returns whether `option` (such as `--topic`) is named after one of the command's positional arguments. Returns false
/// if the command also defines an option with that name.
fn is_positional_name(command: &Command, option: &str) -> bool {
    let name = match option {
        "-t" => "topic",
        _ => option.strip_prefix("--").unwrap_or_default(),
    };
    let is_match = |arg: &Arg| {
        arg.get_id().as_str() == name || arg.get_id().as_str() == name.trim_end_matches('s')
    };
    !name.is_empty() && !has_option(command, option) && command.get_positionals().any(is_match)
}

/// Returns a hint that suggests the correct command for a command line that clap rejected, or `None` if the mistake is
/// not a known one.
pub(crate) fn usage_hint(
    root: &Command,
    words: &[OsString],
    error: &clap::Error,
) -> Option<String> {
    let (command, count) = leaf_subcommand(root, words.get(1..)?);
    let path: Vec<&str> = words[1..=count]
        .iter()
        .filter_map(|word| word.to_str())
        .collect();
    let context_value = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => {
            Some(text.split([' ', '=']).next().unwrap_or(text).to_owned())
        }
        _ => None,
    };
    let bad_arg = match error.kind() {
        ErrorKind::InvalidSubcommand => context_value(ContextKind::InvalidSubcommand)?,
        ErrorKind::UnknownArgument => context_value(ContextKind::InvalidArg)?,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            format!(
                "{} {}",
                context_value(ContextKind::InvalidArg)?,
                context_value(ContextKind::InvalidValue)?
            )
        }
        _ => return None,
    };
    if path.is_empty()
        && let Some(ours) = hints::tool_equivalent(&bad_arg)
    {
        return Some(format!(
            "the equivalent of {bad_arg} is {ours}; for the full list, see \"Kafka command-line tools and their equivalents\" in the user guide"
        ));
    }
    // Kafka's tools select an action with an option (`--list`), whereas this CLI uses a subcommand (`list`). Check
    // whether the rejected option is the name of a subcommand.
    let intended = bad_arg
        .strip_prefix("--")
        .and_then(|name| command.find_subcommand(name));
    if let Some(intended) = intended {
        let path = [&["thalweg"], path.as_slice(), &[intended.get_name()]]
            .concat()
            .join(" ");
        return Some(format!(
            "`{bad_arg}` is a subcommand, not an option; use `{path}`"
        ));
    }
    let right = hints::argument_hint(path.first().copied().unwrap_or_default(), &bad_arg)?;
    Some(format!("{bad_arg}: {right}"))
}

#[cfg(test)]
mod tests;
