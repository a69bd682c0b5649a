//! `thalweg read-file`: parses files for the scripts of the image that replaces `apache/kafka`, so that they read a
//! file exactly as a node does.
//!
//! The output goes to those scripts and not to a terminal, so it is not escaped. It includes passwords.

use clap::{Args, ValueEnum};
use cli_common::output::Failure;
use cli_common::properties::read_properties_text;
use config::Properties;
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct ReadFileArgs {
    /// What to print
    form: Form,
    /// The file to read
    file: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Form {
    /// A password or a PEM file as UTF-8, without its final line endings
    Text,
    /// A properties file as UTF-8
    Properties,
    /// Each key and each value of a properties file, followed by a NUL character
    Entries,
    /// The login modules in the KafkaServer section of a JAAS file, one per line
    Jaas,
}

pub(crate) fn run(args: &ReadFileArgs) -> Result<(), Failure> {
    let file = &args.file;
    let output = match args.form {
        Form::Text => {
            let text = text_file::decode(&read(file)?).map_err(|error| unreadable(file, error))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        Form::Properties => read_properties_text(file)?,
        Form::Entries => Properties::parse(&read_properties_text(file)?)
            .iter()
            .map(|(name, value)| format!("{name}\0{}\0", value.trim()))
            .collect(),
        Form::Jaas => server_login_modules(file)?,
    };

    let mut stdout = std::io::stdout().lock();
    stdout.write_all(output.as_bytes())?;
    Ok(stdout.flush()?)
}

fn server_login_modules(file: &Path) -> Result<String, Failure> {
    let sections = auth::parse_jaas_file(&read(file)?).map_err(|error| unreadable(file, error))?;

    if sections.keys().any(|name| name.ends_with(".KafkaServer")) {
        return Err(Failure::msg(format!(
            "{} has a section for one listener, which is not supported: set \
             KAFKA_LISTENER_NAME_<LISTENER>_<MECHANISM>_SASL_JAAS_CONFIG instead",
            file.display()
        )));
    }

    let modules = sections.get("KafkaServer").into_iter().flatten();
    Ok(modules
        .map(|module| module.to_config_value() + "\n")
        .collect())
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(file).map_err(|error| unreadable(file, error))
}

fn unreadable(file: &Path, reason: impl Display) -> Failure {
    Failure::msg(format!("cannot read {}: {reason}", file.display()))
}
