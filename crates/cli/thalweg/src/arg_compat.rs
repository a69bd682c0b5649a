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
    // The words are: the program, global options, subcommands, and the rest.
    let global_option_count = count_leading_options(&words);
    let global_options: Vec<OsString> = words.drain(1..=global_option_count).collect();
    let (command, subcommand_count) = leaf_subcommand(root, &words[1..]);
    let mut rest = words.split_off(1 + subcommand_count);
    let command_path = words;

    let first_subcommand = command_path.get(1).and_then(|word| word.to_str());
    match first_subcommand {
        Some("consume") => rest = records::translate_consume(rest),
        // Leave `-t` in place, so that clap rejects it and the hint explains the choice.
        Some("produce") if records::is_ambiguous_file(command, &rest) => {
            return [command_path, global_options, rest].concat();
        }
        _ => {}
    }

    let (positionals, others) = translate_options(command, rest);
    [command_path, positionals, global_options, others].concat()
}

/// Expands shorthand options. Returns the values of the options that stand for positional arguments, and the rest.
fn translate_options(command: &Command, words: Vec<OsString>) -> (Vec<OsString>, Vec<OsString>) {
    let mut positionals = Vec::new();
    let mut others = Vec::new();

    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        if word == "--" {
            others.push(word);
            others.extend(words);
            break;
        }

        let text = word.to_str().unwrap_or_default();
        let (option, inline_value) = match text.split_once('=') {
            Some((option, value)) => (option, Some(value)),
            None => (text, None),
        };

        if let Some(expansion) = expand_alias(command, text) {
            others.extend(expansion.map(OsString::from));
        } else if is_positional_name(command, option) {
            let value = match inline_value {
                Some(value) => Some(OsString::from(value)),
                None => words.next(),
            };
            positionals.extend(value);
        } else {
            others.push(word);
        }
    }

    (positionals, others)
}

/// Returns the expansion of a shorthand option, if `command` has the option that it expands to.
fn expand_alias(command: &Command, word: &str) -> Option<[&'static str; 2]> {
    let (_, expansion) = OPTION_ALIASES.iter().find(|(alias, _)| *alias == word)?;
    has_option(command, expansion[0]).then_some(*expansion)
}

/// Returns the number of arguments before the subcommand. Returns 0 if any of them is not a global client option or the
/// value of one.
fn count_leading_options(words: &[OsString]) -> usize {
    let mut index = 1;
    while let Some(word) = words.get(index).and_then(|word| word.to_str())
        && word.starts_with('-')
    {
        let option = word.split('=').next().unwrap_or(word);
        let Some((_, takes_value)) = GLOBAL_OPTIONS.iter().find(|(name, _)| *name == option) else {
            return 0;
        };

        let is_value_next = *takes_value && !word.contains('=');
        index += if is_value_next { 2 } else { 1 };
    }

    // If no subcommand follows, leave the arguments for clap to handle.
    if index < words.len() { index - 1 } else { 0 }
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
    let mut args = command.get_arguments();

    if let Some(long) = option.strip_prefix("--") {
        return args.any(|arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(long) || aliases.contains(&long)
        });
    }

    args.filter_map(Arg::get_short)
        .any(|short| option == format!("-{short}"))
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
    // The first word is the program's name. The next `count` words name the subcommand.
    let (command, count) = leaf_subcommand(root, words.get(1..)?);
    let path: Vec<&str> = words[1..=count]
        .iter()
        .filter_map(|word| word.to_str())
        .collect();
    let bad_arg = rejected_argument(error)?;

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

    let top_level_subcommand = path.first().copied().unwrap_or_default();
    let hint = hints::argument_hint(top_level_subcommand, &bad_arg)?;
    Some(format!("{bad_arg}: {hint}"))
}

/// Returns the subcommand or option that clap rejected, followed by its value if only that is invalid.
fn rejected_argument(error: &clap::Error) -> Option<String> {
    match error.kind() {
        ErrorKind::InvalidSubcommand => first_word(error, ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => first_word(error, ContextKind::InvalidArg),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let option = first_word(error, ContextKind::InvalidArg)?;
            let value = first_word(error, ContextKind::InvalidValue)?;
            Some(format!("{option} {value}"))
        }
        _ => None,
    }
}

/// Returns one piece of an error's context, up to its first space or `=`.
fn first_word(error: &clap::Error, kind: ContextKind) -> Option<String> {
    let ContextValue::String(text) = error.get(kind)? else {
        return None;
    };
    text.split([' ', '=']).next().map(str::to_owned)
}

#[cfg(test)]
mod tests;
