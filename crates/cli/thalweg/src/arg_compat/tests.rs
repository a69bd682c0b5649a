use super::hints::{ARGUMENT_HINTS, TOOL_EQUIVALENTS};
use super::{normalize_args, usage_hint};
use crate::cmd::args::Args;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use std::ffi::OsString;

fn split_args(line: &str) -> Vec<OsString> {
    line.split(' ').map(OsString::from).collect()
}

/// Returns the arguments that clap receives for this command line.
fn translated_args(line: &str) -> String {
    let words = normalize_args(&build_command(), split_args(line));
    words
        .iter()
        .map(|word| word.to_str().expect("text"))
        .collect::<Vec<_>>()
        .join(" ")
}

fn build_command() -> clap::Command {
    let mut root = Args::command();
    root.build();
    root
}

#[test]
fn equivalent_arguments_are_translated() {
    for (theirs, ours) in [
        (
            "thalweg topic create --topic rides --partitions 3",
            "thalweg topic create rides --partitions 3",
        ),
        (
            "thalweg topic delete -t a --topic=b",
            "thalweg topic delete a b",
        ),
        ("thalweg -b h:1 -v topic ls", "thalweg topic ls -b h:1 -v"),
        (
            "thalweg --brokers=h:1 topic list",
            "thalweg topic list --brokers=h:1",
        ),
        (
            "thalweg -X prod consume -t rides -n 3",
            "thalweg consume rides -X prod -n 3",
        ),
        (
            "thalweg consume --topic rides --from-beginning",
            "thalweg consume rides --from earliest",
        ),
        (
            "thalweg produce out.txt --topic rides",
            "thalweg produce rides out.txt",
        ),
        (
            "thalweg produce -t rides -k a -Z",
            "thalweg produce rides -k a -Z",
        ),
        (
            "thalweg consume -t rides -o -5 -e -J",
            "thalweg consume rides --from=-5 --until=end --output=json",
        ),
        (
            "thalweg consume rides -e -o s@1 -o e@2",
            "thalweg consume rides --from=s@1 --until=@2",
        ),
        (
            "thalweg consume rides -o 2:5 -o json",
            "thalweg consume rides --from=2 --until=5 -o json",
        ),
        (
            "thalweg consume rides -o :end",
            "thalweg consume rides --until=end",
        ),
        (
            "thalweg group describe --group billing",
            "thalweg group describe billing",
        ),
        // An option is not translated if the command really has an option with that name.
        (
            "thalweg config get --topic rides",
            "thalweg config get --topic rides",
        ),
        (
            "thalweg consume rides --group billing",
            "thalweg consume rides --group billing",
        ),
        (
            "thalweg group reset-offsets g --topic t",
            "thalweg group reset-offsets g --topic t",
        ),
        (
            "thalweg produce rides -- --topic",
            "thalweg produce rides -- --topic",
        ),
        ("thalweg --version", "thalweg --version"),
        ("thalweg -b h:1", "thalweg -b h:1"),
        ("thalweg", "thalweg"),
    ] {
        assert_eq!(translated_args(theirs), ours, "{theirs}");
    }
}

#[test]
fn subcommand_and_option_aliases_from_other_kafka_tools_are_accepted() {
    for line in [
        "thalweg topic ls -o json",
        "thalweg topic rm rides",
        "thalweg topic list --bootstrap-server a:1,b:1",
        "thalweg topic trim-prefix rides --offset 10",
        "thalweg topic add-partitions rides -p 3",
        "thalweg topic create rides -p 3 -r 1 -c a=b --topic-config c=d",
        "thalweg consume rides --max-messages 5 --offset -5",
        "thalweg group seek billing --to start --topics rides",
        "thalweg cluster info",
        "thalweg cluster logdirs",
        "thalweg transaction find-hanging",
    ] {
        let parsed = Args::try_parse_from(split_args(line));
        assert!(
            parsed.is_ok(),
            "{line}: {}",
            parsed
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        );
    }
}

fn hint_for(line: &str) -> Option<String> {
    let words = normalize_args(&build_command(), split_args(line));
    let error = Args::try_parse_from(&words).err().expect(line);
    usage_hint(&build_command(), &words, &error)
}

#[test]
fn known_mistakes_produce_a_hint() {
    for (line, right) in [
        ("thalweg kafka-topics.sh --list", "`thalweg topic`"),
        ("thalweg topic --list", "`thalweg topic list`"),
        (
            "thalweg topic --describe --topic rides",
            "`thalweg topic describe`",
        ),
        (
            "thalweg group --describe --group billing",
            "`thalweg group describe`",
        ),
        ("thalweg topic consume rides", "`thalweg consume TOPIC`"),
        ("thalweg -C -t rides", "`thalweg consume TOPIC`"),
        ("thalweg consume rides --decode", "--raw"),
        ("thalweg produce -t rides photo.png", "--input whole"),
        ("thalweg produce -Z photo.png -t rides", "--input whole"),
        ("thalweg produce rides -p -1", "omit --partition"),
        (
            "thalweg consume rides --property print.key=true",
            "--print-key",
        ),
        (
            "thalweg config get --entity-type topics --entity-name rides",
            "--topic NAME",
        ),
    ] {
        let sentence = hint_for(line).unwrap_or_default();
        assert!(sentence.contains(right), "{line}: {sentence}");
    }
    assert_eq!(
        hint_for("thalweg topic list --nonsense"),
        None,
        "unknown options should be left to clap's error message"
    );
}

/// Checks that the CLI rejects every mistake listed in `ARGUMENT_HINTS`, and that every command suggested by a hint
/// exists.
#[test]
fn argument_hints_describe_real_mistakes_and_suggest_existing_commands() {
    for (command, mistake, right) in ARGUMENT_HINTS {
        let line = format!("thalweg {command} {mistake}").replace("  ", " ");
        let is_invalid = |line: &str| Args::try_parse_from(split_args(line)).is_err();
        assert!(is_invalid(&line), "{line}");
        assert!(right.contains('`') || !right.contains("thalweg"), "{right}");
    }
    let hints = ARGUMENT_HINTS
        .iter()
        .map(|(_, _, right)| *right)
        .chain(TOOL_EQUIVALENTS.iter().map(|(_, ours)| *ours));
    for sentence in hints {
        let quoted = sentence
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|quoted| quoted.starts_with("thalweg"));
        for line in quoted {
            let plain = line.replace('\'', "");
            let mistake = Args::try_parse_from(split_args(&plain))
                .err()
                .map(|error| error.kind());
            let known = [
                None,
                Some(ErrorKind::MissingRequiredArgument),
                Some(ErrorKind::ValueValidation),
            ];
            let helps = [
                Some(ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
                Some(ErrorKind::MissingSubcommand),
            ];
            assert!(
                known.contains(&mistake) || helps.contains(&mistake),
                "{line}: {mistake:?}"
            );
        }
    }
}

/// Splits a command line into words as a shell would. Supports only the shell syntax that the examples use.
fn shell_words(line: &str) -> Vec<OsString> {
    let (mut words, mut is_quoted, mut word) = (Vec::new(), false, String::new());
    for c in line.chars() {
        match c {
            '\'' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            _ => word.push(c),
        }
    }
    words.push(word);
    words
        .into_iter()
        .filter(|word| !word.is_empty())
        .map(OsString::from)
        .collect()
}

/// Asserts that every `thalweg` command in this line parses.
fn check_command(line: &str) {
    for part in line
        .split('|')
        .map(str::trim)
        .filter(|part| part.starts_with("thalweg"))
    {
        let parsed =
            Args::try_parse_from(shell_words(part).into_iter().take_while(|word| word != ">"));
        assert!(
            parsed.is_ok(),
            "{part}: {}",
            parsed
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        );
    }
}

/// Returns the text of the user guide page that maps Kafka's tools to `thalweg` commands.
fn read_kafka_tools_page() -> String {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/book/from-kafka-tools.md"
    );
    std::fs::read_to_string(path).expect("the page should exist")
}

#[test]
fn every_command_on_the_kafka_tools_guide_page_parses() {
    let page = read_kafka_tools_page();
    let quoted: Vec<&str> = page
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .collect();
    let ours = quoted
        .iter()
        .filter(|command| command.starts_with("thalweg ") && !command.contains("--help"));
    assert!(ours.clone().count() > 50);
    ours.for_each(|command| check_command(command));
    for (tool, _) in TOOL_EQUIVALENTS
        .iter()
        .filter(|(tool, _)| tool.starts_with("kafka-"))
    {
        let is_match = |command: &&str| command.split(' ').next() == Some(tool);
        assert!(
            quoted.iter().any(is_match),
            "{tool} is missing from the page"
        );
    }
}

/// Checks that no `thalweg` command line is longer than the equivalent command line for Kafka's tools.
#[test]
fn no_command_is_longer_than_its_kafka_equivalent() {
    for line in read_kafka_tools_page()
        .lines()
        .filter(|line| line.starts_with("| `kafka-"))
    {
        let mut cells = line
            .split(" | ")
            .map(|cell| cell.split('`').nth(1).unwrap_or_default());
        let (theirs, ours) = (
            cells.next().unwrap_or_default(),
            cells.next().unwrap_or_default(),
        );
        let needed = theirs.len() + " --bootstrap-server HOST:PORT".len();
        assert!(ours.len() <= needed, "{ours} is longer than {theirs}");
    }
}

#[test]
fn every_command_has_valid_examples() {
    fn check_examples(command: &clap::Command, path: &str) {
        if command.has_subcommands() {
            return command
                .get_subcommands()
                .filter(|sub| !sub.is_hide_set())
                .for_each(|sub| check_examples(sub, &format!("{path} {}", sub.get_name())));
        }
        let help = command
            .get_after_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        let examples: Vec<&str> = help
            .lines()
            .filter_map(|line| line.strip_prefix("  "))
            .collect();
        assert!(
            examples.iter().any(|example| example.contains(path)),
            "{path} has no example: {help}"
        );
        examples.into_iter().for_each(check_command);
    }
    check_examples(&Args::command(), "thalweg");
}

/// Checks that every command has `--output json`. The scenario `help_examples_print_json` checks what they print.
#[test]
fn every_command_has_json_output() {
    const KAFKA_FORMAT: &str = "prints what Kafka's tool prints";
    const EXEMPT: [(&str, &str); 14] = [
        (
            "thalweg server",
            "runs until it is stopped, and has --log-format json",
        ),
        ("thalweg services", "is a child process of a node"),
        (
            "thalweg kubernetes prepare",
            "is the init container of the Helm chart",
        ),
        (
            "thalweg kubernetes preflight",
            "is a hook of the Helm chart",
        ),
        (
            "thalweg kubernetes restart",
            "restarts the pods of the Helm chart",
        ),
        ("thalweg kafka-tool acls", KAFKA_FORMAT),
        ("thalweg kafka-tool configs", KAFKA_FORMAT),
        ("thalweg kafka-tool consumer-groups", KAFKA_FORMAT),
        ("thalweg kafka-tool get-offsets", KAFKA_FORMAT),
        ("thalweg kafka-tool describe-topics", KAFKA_FORMAT),
        ("thalweg read-file", "prints for the image's scripts"),
        ("thalweg demo", "is a narrated tour"),
        ("thalweg completion", "prints a shell script"),
        ("thalweg man", "prints man pages"),
    ];
    fn without_json(command: &clap::Command, path: &str) -> Vec<String> {
        let is_json = |arg: &clap::Arg| {
            (arg.get_long(), arg.get_short()) == (Some("output"), Some('o'))
                && arg
                    .get_possible_values()
                    .iter()
                    .any(|value| value.get_name() == "json")
        };
        let subcommands = command.get_subcommands();
        match command.has_subcommands() {
            true => subcommands
                .flat_map(|sub| without_json(sub, &format!("{path} {}", sub.get_name())))
                .collect(),
            false if command.get_arguments().any(is_json) => Vec::new(),
            false => vec![path.to_owned()],
        }
    }
    assert_eq!(
        without_json(&Args::command(), "thalweg"),
        EXEMPT.map(|(command, _)| command)
    );
}
