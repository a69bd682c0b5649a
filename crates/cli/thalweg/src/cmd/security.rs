//! `thalweg security`: creates a private CA and certificates for a cluster's nodes and users.

mod certificate_authority;
mod files;

use certificate_authority::CertificateAuthority;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::output::{Failure, print_line};
use files::{node_properties, user_properties, write_secret, write_world_readable};
use std::path::{Path, PathBuf};

/// Default output directory.
const DEFAULT_OUTPUT_DIR: &str = "security";

#[derive(Subcommand)]
pub(crate) enum SecurityCommand {
    /// Create a certificate authority, node certificates, an admin user, and configs that use them
    #[command(after_help = examples!(
        "thalweg security init --host localhost",
        "thalweg security init --host one.example --host two.example --host three.example",
    ))]
    Init(InitArgs),
    /// Create a certificate and client config for another user
    #[command(after_help = examples!("thalweg security user alice"))]
    User {
        /// The user name, which appears in ACLs as `User:NAME`
        #[arg(value_parser = user_name)]
        name: String,
        /// The directory created by `security init`
        #[arg(long, value_name = "DIR", default_value = DEFAULT_OUTPUT_DIR)]
        dir: PathBuf,
    },
}

#[derive(Args)]
pub(crate) struct InitArgs {
    /// Host name or address that clients and other nodes use to reach a node; repeat for each node
    #[arg(long, value_name = "HOST", default_value = "localhost")]
    host: Vec<String>,
    /// Name of the admin user
    #[arg(long, value_name = "NAME", default_value = "admin", value_parser = user_name)]
    admin: String,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUTPUT_DIR)]
    dir: PathBuf,
}

pub(crate) fn run(command: &SecurityCommand) -> Result<(), Failure> {
    match command {
        SecurityCommand::Init(init) => run_init(init),
        SecurityCommand::User { name, dir } => {
            let dir = absolute_path(dir)?;
            let authority = CertificateAuthority::load(&dir)?;
            // Read the bootstrap addresses that `security init` saved. One node's address is enough for a client to
            // discover the other nodes.
            let bootstrap = std::fs::read_to_string(dir.join(files::BOOTSTRAP_FILE)).unwrap_or_default();
            create_user(&dir, &authority, name, bootstrap.trim())
        }
    }
}

fn run_init(init: &InitArgs) -> Result<(), Failure> {
    std::fs::create_dir_all(&init.dir).map_err(|error| Failure::msg(format!("{}: {error}", init.dir.display())))?;
    let dir = absolute_path(&init.dir)?;
    if dir.join(certificate_authority::CA_KEY_FILE).exists() {
        let name = dir.display();
        return Err(Failure::msg(format!(
            "{name} already contains a certificate authority: specify another directory with --dir"
        )));
    }
    let authority = CertificateAuthority::new()?;
    write_world_readable(&dir.join(certificate_authority::CA_CERT_FILE), &authority.certificate_pem())?;
    write_secret(&dir.join(certificate_authority::CA_KEY_FILE), &authority.private_key_pem())?;
    for (at, host) in init.host.iter().enumerate() {
        let id = at + 1;
        write_secret(&dir.join(format!("node-{id}.pem")), &authority.issue(&format!("node-{id}"), Some(host))?)?;
        let path = dir.join(format!("node-{id}.properties"));
        write_world_readable(&path, &node_properties(&dir, &init.host, id, &init.admin))?;
        print_line(format_args!("node {id} ({host}): {}", path.display()))?;
    }
    let bootstrap = files::bootstrap_servers(&init.host);
    write_world_readable(&dir.join(files::BOOTSTRAP_FILE), &format!("{bootstrap}\n"))?;
    create_user(&dir, &authority, &init.admin, &bootstrap)?;
    print_line(format_args!(
        "do not store {} on the nodes: this key signs user certificates",
        dir.join(certificate_authority::CA_KEY_FILE).display()
    ))
}

fn create_user(dir: &Path, authority: &CertificateAuthority, name: &str, bootstrap: &str) -> Result<(), Failure> {
    write_secret(&dir.join(format!("{name}.pem")), &authority.issue(name, None)?)?;
    let path = dir.join(format!("{name}.properties"));
    write_world_readable(&path, &user_properties(dir, name, bootstrap))?;
    print_line(format_args!("user {name}: {}", path.display()))
}

/// Returns the absolute path of `dir`. Config files need absolute paths, because Java resolves a relative path against
/// the working directory instead of the config file's directory.
fn absolute_path(dir: &Path) -> Result<PathBuf, Failure> {
    std::fs::canonicalize(dir).map_err(|error| Failure::msg(format!("{}: {error}", dir.display())))
}

/// Validates that a name can be used unescaped in a certificate, a file name and an ACL.
fn user_name(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '@');
    // Reject names that are already used for other certificates: `node-N` for the nodes and `ca` for the certificate
    // authority.
    let is_reserved = text.starts_with("node-") || text.starts_with("ca") && matches!(&text[2..], "" | "-key");
    match text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(fits) && !is_reserved {
        true if text != "ANONYMOUS" => Ok(text.to_owned()),
        _ => Err("a user name may contain letters, digits, `.`, `-`, `_` and `@`, and cannot be ca or a node name"
            .to_owned()),
    }
}

#[cfg(test)]
mod tests;
