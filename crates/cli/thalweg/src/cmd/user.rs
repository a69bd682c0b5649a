//! `thalweg user`: manages the users that log in with a password (SCRAM, KIP-554).
//!
//! Kafka has no request that creates a user: a user exists if it has a credential, and one request changes one of them.
//! Two commands that create the same user at the same time can therefore both succeed.

pub(super) mod password;

use crate::cmd::security::client_files::{ClientSettings, PASSWORD_FILE};
use crate::invalid_value::InvalidValue;
use auth::{Mechanism, ScramHash};
use authorizer::AclFilter;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, sanitize_for_terminal};
use cli_common::shell_command::shell_quote;
use client::{Admin, ErrorCode};
use password::PasswordArgs;
use serde_json::json;
use std::path::{Path, PathBuf};

pub(super) const ALL_HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user with a password
    #[command(alias = "add", after_help = examples!(
        "thalweg user create alice --generate",
        "echo 'correct horse battery staple' | thalweg user create bob --mechanism SCRAM-SHA-512",
    ))]
    Create(CredentialArgs),
    /// List the users that have a password
    #[command(alias = "ls", after_help = examples!("thalweg user list"))]
    List {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Change a user's password; open connections are closed after a grace period, 10 minutes by default
    #[command(aliases = ["passwd", "update"], after_help = examples!("thalweg user set-password alice --generate"))]
    SetPassword {
        #[command(flatten)]
        credential: CredentialArgs,
        /// Close the user's connections at once and remove the user's delegation tokens, as after a leak
        #[arg(long)]
        revoke: bool,
    },
    /// Delete a user with its connections and delegation tokens, and show the ACLs and quotas that remain
    #[command(aliases = ["remove", "rm"], after_help = examples!("thalweg user delete alice"))]
    Delete {
        /// The user name
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Args)]
pub(crate) struct CredentialArgs {
    /// The user name, which appears in ACLs as `User:NAME`
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    password: PasswordArgs,
    /// Allow only SCRAM-SHA-256 or SCRAM-SHA-512; PostgreSQL clients need the former [default: both for a new user,
    /// otherwise unchanged]
    #[arg(long, short, value_parser = parse_mechanism)]
    mechanism: Option<ScramHash>,
    /// Write the user's config files for thalweg, Java, librdkafka, kcat, psql and curl to this new directory. The
    /// password is then generated, unless you pass --password-file
    #[arg(long, value_name = "DIR")]
    client_files: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn parse_name(text: &str) -> Result<String, InvalidValue> {
    match text.strip_prefix("User:").unwrap_or(text) {
        "" => Err(InvalidValue::EmptyUserName),
        name => Ok(name.to_owned()),
    }
}

pub(super) fn parse_mechanism(text: &str) -> Result<ScramHash, InvalidValue> {
    ALL_HASHES
        .into_iter()
        .find(|hash| mechanism_name(*hash).eq_ignore_ascii_case(text))
        .ok_or(InvalidValue::ScramMechanism)
}

pub(super) fn mechanism_name(hash: ScramHash) -> &'static str {
    Mechanism::Scram(hash).name()
}

impl UserCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            UserCommand::Create(args)
            | UserCommand::SetPassword {
                credential: args, ..
            } => &args.connection,
            UserCommand::List { connection } | UserCommand::Delete { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: UserCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match &command {
        UserCommand::Create(args) => {
            let name = &args.name;
            if !admin.scram_hashes(name).await?.is_empty() {
                return Err(Failure::msg(format!(
                    "user {name} already exists: to change the password, run `thalweg user set-password {}`",
                    shell_quote(name)
                )));
            }
            set_password(&admin, args, &[]).await.map(drop)
        }
        UserCommand::SetPassword { credential, revoke } => {
            let name = &credential.name;
            let previous = existing_hashes(&admin, name).await?;
            let (hash, password) = set_password(&admin, credential, &previous).await?;

            // This comes last, so that a generated password is shown even if it fails.
            if *revoke {
                admin.revoke_scram_logins(name, hash, &password).await?;
            }
            Ok(())
        }
        UserCommand::List { .. } => list(&admin, format).await,
        UserCommand::Delete { name, .. } => delete(&admin, name, format).await,
    }
}

async fn existing_hashes(admin: &Admin, name: &str) -> Result<Vec<ScramHash>, Failure> {
    let hashes = admin.scram_hashes(name).await?;
    if hashes.is_empty() {
        return Err(Failure::msg(format!(
            "user {name} does not exist; see `thalweg user list`"
        )));
    }
    Ok(hashes)
}

/// Replaces the user's credentials for the mechanisms `previous`, which is empty for a new user. Returns one of the
/// user's mechanisms, and the password.
async fn set_password(
    admin: &Admin,
    args: &CredentialArgs,
    previous: &[ScramHash],
) -> Result<(ScramHash, String), Failure> {
    let name = &args.name;
    let is_new_user = previous.is_empty();
    let hashes = match args.mechanism {
        Some(hash) => vec![hash],
        None if is_new_user => ALL_HASHES.to_vec(),
        None => previous.to_vec(),
    };
    let password = args.password.read(name, args.client_files.is_some())?;

    // Write the files first, so that a full disk cannot lose a generated password.
    if let Some(dir) = &args.client_files {
        write_client_files(args, dir, &password, &hashes)?;
    }

    if let Err(error) = admin
        .replace_scram_password(name, &password, &hashes, previous)
        .await
    {
        return Err(match &args.client_files {
            Some(dir) => Failure::msg(format!(
                "{error}; delete {} before you retry",
                dir.display()
            )),
            None => Failure::msg(error),
        });
    }

    let verb = if is_new_user {
        "created"
    } else {
        "changed the password of"
    };
    print_credential(args, verb, &hashes, &password)?;

    Ok((hashes[0], password))
}

/// Prints what was done to a user's credential. Prints the password only if it was generated and is in no file.
fn print_credential(
    args: &CredentialArgs,
    verb: &str,
    hashes: &[ScramHash],
    password: &str,
) -> Result<(), Failure> {
    let name = &args.name;
    let mechanisms: Vec<&str> = hashes.iter().copied().map(mechanism_name).collect();
    let mut text = format!("{verb} user {name} ({})", mechanisms.join(", "));
    let mut value = json!({ "user": name, "mechanisms": mechanisms });

    if let Some(dir) = &args.client_files {
        text += &format!(
            "\nclient files: {}\npassword: in {}",
            dir.display(),
            dir.join(PASSWORD_FILE).display()
        );
        value["client_files"] = json!(dir);
    } else if args.password.generate {
        text +=
            &format!("\npassword: {password}\nStore the password now. It cannot be shown again.");
        value["password"] = json!(password);
    }

    output::print_result(args.connection.output, value, text)
}

fn write_client_files(
    args: &CredentialArgs,
    dir: &Path,
    password: &str,
    hashes: &[ScramHash],
) -> Result<(), Failure> {
    let has_entries = std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    if has_entries {
        return Err(Failure::msg(format!(
            "{} is not empty, and client files are never overwritten: specify a new directory",
            dir.display()
        )));
    }

    let config = args.connection.load_client_config()?;
    let bootstrap = args.connection.bootstrap_servers()?;
    let settings = ClientSettings::from_client_config(&config, bootstrap)?;
    settings.write(dir, &args.name, password, hashes)
}

async fn list(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let mut users = admin.scram_users().await?;
    users.sort();

    if format == OutputFormat::Json {
        for (user, mechanisms) in &users {
            output::print_json_line(&json!({ "user": user, "mechanisms": mechanisms }))?;
        }
        return Ok(());
    }

    if users.is_empty() {
        output::print_empty_notice(
            format,
            "no users have a password; create one with `thalweg user create`",
        );
        return Ok(());
    }

    let rows: Vec<Vec<String>> = users
        .into_iter()
        .map(|(user, mechanisms)| vec![user, mechanisms.join(",")])
        .collect();
    output::print_table(&["USER", "MECHANISMS"], &rows)
}

/// Deletes all of a user's credentials, and prints the user's ACLs and quotas, which remain.
async fn delete(admin: &Admin, name: &str, format: OutputFormat) -> Result<(), Failure> {
    let hashes = existing_hashes(admin, name).await?;

    // Look these up first, because users who delete themselves cannot open another connection.
    let acls = remaining_acls(admin, name).await;
    let quotas = remaining_quotas(admin, name).await;

    for hash in hashes {
        admin.delete_scram_credential(name, hash).await?;
    }

    let mut lines = vec![format!("deleted user {name}")];
    let value =
        json!({ "deleted": name, "acls": acls.as_ref().ok(), "quotas": quotas.as_ref().ok() });
    lines.extend(describe_remaining(name, "ACLs", "thalweg acl remove", acls));
    lines.extend(describe_remaining(
        name,
        "quotas",
        "thalweg quota set --unset",
        quotas,
    ));

    output::print_result(format, value, lines.join("\n"))
}

/// Returns the lines that list a deleted user's `remaining` items, and name the `command` that removes them. Prints a
/// warning instead if they could not be looked up.
fn describe_remaining(
    name: &str,
    title: &str,
    command: &str,
    remaining: Result<Vec<String>, impl std::fmt::Display>,
) -> Vec<String> {
    let items = match remaining {
        Ok(items) if items.is_empty() => return Vec::new(),
        Ok(items) => items,
        Err(error) => {
            output::print_warning(format!("{title} of {name} may remain: {error}"));
            return Vec::new();
        }
    };

    let mut lines = vec![format!(
        "These {title} remain and would apply to a new user {name}; see `{command}`:"
    )];
    for item in &items {
        lines.push(format!("  {}", sanitize_for_terminal(item)));
    }
    lines
}

async fn remaining_acls(admin: &Admin, name: &str) -> Result<Vec<String>, client::Error> {
    let filter = AclFilter {
        principal: Some(format!("User:{name}").into()),
        ..AclFilter::MATCH_ALL
    };
    match admin.acls(&filter).await {
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => Ok(Vec::new()),
        acls => Ok(acls?.iter().map(ToString::to_string).collect()),
    }
}

async fn remaining_quotas(admin: &Admin, name: &str) -> Result<Vec<String>, client::Error> {
    let mut lines = Vec::new();
    for (entity, values) in admin.quotas().await? {
        let names_user = entity
            .iter()
            .any(|(kind, user)| kind == "user" && user.as_deref() == Some(name));
        if !names_user {
            continue;
        }

        let entity = crate::cmd::quota::format_entity(&entity);
        for (quota, value) in values {
            lines.push(format!("{entity}: {quota}={value}"));
        }
    }
    Ok(lines)
}
