//! `thalweg security`: sets up a secure cluster, and issues certificates to users.

mod certificate_authority;
pub(crate) mod client_files;
mod files;
mod init;
mod node_config;
mod nodes;

use certificate_authority::CertificateAuthority;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::OutputArgs;
use cli_common::output::{Failure, print_result};
use files::{absolute_path, escape_property, write_secret, write_world_readable};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(crate) enum SecurityCommand {
    /// Set up a node or cluster with TLS, passwords, ACLs and all services, and client files for its administrator
    #[command(after_help = examples!(
        "thalweg security init",
        "thalweg security init --host localhost,localhost,localhost",
        "thalweg security init --host one.example,two.example,three.example --services http",
    ))]
    Init(init::InitArgs),
    /// Issue a client certificate to a user; for a user with a password, see `thalweg user create`
    #[command(after_help = examples!("thalweg security user alice"))]
    User {
        /// The user name, which appears in ACLs as `User:NAME`
        #[arg(value_parser = files::user_name)]
        name: String,
        /// The directory created by `security init`
        #[arg(long, value_name = "DIR", default_value = files::DEFAULT_OUTPUT_DIR)]
        dir: PathBuf,
        #[command(flatten)]
        format: OutputArgs,
    },
}

pub(crate) fn run(command: &SecurityCommand) -> Result<(), Failure> {
    match command {
        SecurityCommand::Init(args) => init::run(args),
        SecurityCommand::User { name, dir, format } => {
            let path = issue_user_certificate(dir, name)?;
            print_result(
                format.output,
                json!({ "user": name, "config": path }),
                format!("user {name}: {}", path.display()),
            )
        }
    }
}

/// Writes a user's key and certificate, and a client config that uses them. Returns the path of the config.
fn issue_user_certificate(dir: &Path, name: &str) -> Result<PathBuf, Failure> {
    let authority = CertificateAuthority::load(dir)?;
    let dir = absolute_path(dir)?;
    let bootstrap = files::read(&dir.join(files::BOOTSTRAP_FILE))?;
    let (key, config) = (
        dir.join(format!("{name}.pem")),
        dir.join(format!("{name}.properties")),
    );
    write_secret(&key, &authority.issue(name, None)?)?;
    let [key, trusted] = [key, dir.join(certificate_authority::CA_CERT_FILE)]
        .map(|path| escape_property(&path.to_string_lossy()));
    let text = format!(
        "bootstrap.servers={}\nsecurity.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={key}\n\
         ssl.truststore.type=PEM\nssl.truststore.location={trusted}\n",
        bootstrap.trim()
    );
    write_world_readable(&config, &text)?;
    Ok(config)
}

#[cfg(test)]
mod tests;
