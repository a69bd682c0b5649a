//! `thalweg security renew`: replaces the keys and certificates of nodes and users.

use super::certificate_authority::CertificateAuthority;
use super::cluster_state::ClusterState;
use super::files::{self, NODE_KEY_FILE};
use super::nodes::Node;
use super::replacement::Replacement;
use clap::Args;
use cli_common::options::OutputArgs;
use cli_common::output::{Failure, print_result, print_warning};
use cli_common::time::format_millis;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct RenewArgs {
    /// The nodes and users, such as node-1 or alice [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

/// The options of the commands that replace files.
#[derive(Args)]
pub(crate) struct ChangeArgs {
    /// List the files that would change, without changing them
    #[arg(long)]
    dry_run: bool,
    /// The directory created by `security init`
    #[arg(long, value_name = "DIR", default_value = files::DEFAULT_OUTPUT_DIR)]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    format: OutputArgs,
}

/// The owner of a certificate.
pub(super) enum Holder<'a> {
    Node(&'a Node),
    User(String),
}

/// Reissues the certificates of the named nodes and users, or of all of them. Fails for an unknown name.
pub(super) fn run(args: &RenewArgs) -> Result<(), Failure> {
    let dir = &args.change.dir;
    let state = ClusterState::load(dir)?;
    let authority = state.signing_ca(dir)?;

    let mut holders = Holder::all(dir, &state)?;
    let known: Vec<String> = holders.iter().map(Holder::name).collect();
    if let Some(unknown) = args.names.iter().find(|name| !known.contains(name)) {
        return Err(Failure::msg(format!(
            "{} has no certificate for {unknown}: expected one of {}",
            dir.display(),
            known.join(", ")
        )));
    }
    holders.retain(|holder| args.names.is_empty() || args.names.contains(&holder.name()));

    if authority.expires_before_its_certificates() {
        print_warning(format_args!(
            "the new certificates stop working when the CA expires at {}: replace it with `thalweg security rotate-ca`",
            format_millis(authority.certificate.expires_at_ms)
        ));
    }

    let mut replacement = Replacement::new(dir);
    let next_steps = reissue(&holders, &authority, &mut replacement)?;
    args.change.apply(&replacement, &next_steps)
}

/// Adds a new key and certificate for each of `holders` to `replacement`. Returns what the operator must do next.
pub(super) fn reissue(
    holders: &[Holder<'_>],
    authority: &CertificateAuthority,
    replacement: &mut Replacement<'_>,
) -> Result<Vec<String>, Failure> {
    let mut next_steps = Vec::new();

    for holder in holders {
        let file = format!("{}.pem", holder.name());
        let path = replacement.dir.join(&file);

        match holder {
            Holder::Node(node) => {
                let key = authority.issue_for_node(node)?;
                replacement.write(file, &key);
                next_steps.extend(deliver_to_node(
                    node,
                    &path,
                    NODE_KEY_FILE,
                    &key,
                    replacement,
                ));
            }
            Holder::User(name) => {
                replacement.write(file, &authority.issue_for_user(name)?);
                next_steps.push(format!(
                    "Give {} to the clients of {name}, and restart them.",
                    path.display()
                ));
            }
        }
    }

    Ok(next_steps)
}

/// Replaces the node's `file` with `contents` if its directory is still here. Otherwise, returns the instruction to
/// copy `source` to its machine.
pub(super) fn deliver_to_node(
    node: &Node,
    source: &Path,
    file: &str,
    contents: &str,
    replacement: &mut Replacement<'_>,
) -> Option<String> {
    let path = Path::new(&node.name()).join(file);

    let is_here = replacement.dir.join(&path).exists();
    if is_here {
        replacement.write(path, contents);
    }

    // A directory that is still here may have been copied to its machine instead of moved.
    let is_delivered = is_here && node.is_loopback();
    if is_delivered {
        return None;
    }

    Some(format!(
        "Copy {} to {file} of node {} on {}.",
        source.display(),
        node.id,
        node.host
    ))
}

impl<'a> Holder<'a> {
    /// Returns the cluster's nodes, and the users whose files from `thalweg security user` are in `dir`.
    pub(super) fn all(dir: &Path, state: &'a ClusterState) -> Result<Vec<Holder<'a>>, Failure> {
        let mut holders: Vec<Holder<'a>> = state.nodes.iter().map(Holder::Node).collect();

        for file in files::list(dir)? {
            let Some(name) = file.strip_suffix(".properties") else {
                continue;
            };

            if files::user_name(name).is_ok() && dir.join(format!("{name}.pem")).exists() {
                holders.push(Holder::User(name.to_owned()));
            }
        }

        Ok(holders)
    }

    fn name(&self) -> String {
        match self {
            Holder::Node(node) => node.name(),
            Holder::User(name) => name.clone(),
        }
    }
}

impl ChangeArgs {
    /// Applies `replacement` unless this is a dry run, and prints the changed files and `next_steps`.
    pub(super) fn apply(
        &self,
        replacement: &Replacement<'_>,
        next_steps: &[String],
    ) -> Result<(), Failure> {
        let backup_dir = if self.dry_run {
            None
        } else {
            Some(replacement.apply()?)
        };
        let paths = replacement.paths();

        let mut lines = vec![match &backup_dir {
            Some(dir) => format!(
                "Changed these files, and kept the previous ones in {}:",
                dir.display()
            ),
            None => "Dry run. The command would change these files:".to_owned(),
        }];
        lines.extend(paths.iter().map(|path| format!("  {}", path.display())));

        if !next_steps.is_empty() {
            lines.push("\nNext steps:".to_owned());
            lines.extend(next_steps.iter().map(|step| format!("  {step}")));
        }

        let json = json!({"dry_run": self.dry_run, "files": paths, "backup": backup_dir, "next_steps": next_steps});
        print_result(self.format.output, json, lines.join("\n"))
    }
}
