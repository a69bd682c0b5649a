//! `thalweg security`: sets up a secure cluster, adds nodes to it, and issues and replaces its certificates.

mod add_node;
pub(crate) mod certificate_authority;
pub(crate) mod client_files;
mod cluster_state;
mod files;
mod init;
mod name_constraints;
mod node_config;
mod nodes;
mod operator_settings;
mod renew;
mod replacement;
mod rotate_ca;

use clap::Subcommand;
use cli_common::examples;
use cli_common::options::OutputArgs;
use cli_common::output::{Failure, print_result};
use cluster_state::ClusterState;
use files::{absolute_path, escape_property, write_secret, write_world_readable};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(crate) enum SecurityCommand {
    /// Set up a node or cluster with TLS, passwords, ACLs and all services, and client files for its administrator
    #[command(after_help = examples!(
        "thalweg security init",
        "thalweg security init --host localhost,localhost,localhost",
        "thalweg security init --host one.example --domain example --services http",
        "thalweg security init --host a.kafka.example,b.kafka.example,c.kafka.example",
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
    /// Create the directory of another node, which joins the cluster without a restart of the others
    #[command(after_help = examples!("thalweg security add-node d.kafka.example"))]
    AddNode(add_node::AddNodeArgs),
    /// Replace the keys and certificates of nodes and users, and keep the previous ones
    #[command(after_help = examples!("thalweg security renew", "thalweg security renew node-1 alice --dry-run"))]
    Renew(renew::RenewArgs),
    /// Replace the certificate authority of a running cluster, in three steps
    #[command(subcommand)]
    RotateCa(rotate_ca::RotationStep),
}

pub(crate) fn run(command: &SecurityCommand) -> Result<(), Failure> {
    match command {
        SecurityCommand::Init(args) => init::run(args),
        SecurityCommand::AddNode(args) => add_node::run(args),
        SecurityCommand::Renew(args) => renew::run(args),
        SecurityCommand::RotateCa(step) => rotate_ca::run(step),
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
    let authority = ClusterState::load(dir)?.signing_ca(dir)?;
    let dir = absolute_path(dir)?;
    let bootstrap = files::read(&dir.join(files::BOOTSTRAP_FILE))?;

    let key_file = dir.join(format!("{name}.pem"));
    write_secret(&key_file, &authority.issue_for_user(name)?)?;

    let ca_file = dir.join(certificate_authority::CA_CERT_FILE);
    let key = escape_property(&key_file.to_string_lossy());
    let trusted = escape_property(&ca_file.to_string_lossy());
    let text = format!(
        "bootstrap.servers={}\nsecurity.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={key}\n\
         ssl.truststore.type=PEM\nssl.truststore.location={trusted}\n",
        bootstrap.trim()
    );

    let config = dir.join(format!("{name}.properties"));
    write_world_readable(&config, &text)?;
    Ok(config)
}

#[cfg(test)]
mod tests;
