//! Formats the nodes of a cluster on one machine, for `thalweg security`.

use super::scram::NewUser;
use super::{LogDirFormatSpec, all_dirs, default_feature_levels, os_seeded_rng, standalone_voters};
use auth::ScramHash;
use cli_common::output::Failure;
use config::NodeConfig;
use metadata::MetadataVersion;
use record::control::Voters;
use types::Uuid;

/// Formats the log directories of `configs` as the initial voters of a dynamic quorum, with one user who has both SCRAM
/// mechanisms. The directories must not exist yet.
pub(crate) fn format_cluster(
    configs: &[NodeConfig],
    cluster_id: Uuid,
    user: &str,
    password: &str,
) -> Result<(), Failure> {
    cli_common::hardening::restrict_umask();

    let mut rng = os_seeded_rng()?;
    let mut voters = Voters { voters: Vec::new() };
    for config in configs {
        let standalone = standalone_voters(config, &mut rng)?;
        voters.voters.extend(standalone.voters);
    }

    let users = [ScramHash::Sha256, ScramHash::Sha512]
        .map(|hash| NewUser::with_password(user, hash, password));
    for config in configs {
        let spec = LogDirFormatSpec {
            config,
            cluster_id: &cluster_id.to_string(),
            feature_levels: &default_feature_levels(MetadataVersion::LATEST, config),
            voters: Some(&voters),
            users: &users,
        };
        spec.write(&all_dirs(config), &mut rng)?;
    }

    Ok(())
}

/// Formats the log directories of a node that joins an existing cluster. The directories must not exist yet.
pub(crate) fn format_joining_node(config: &NodeConfig, cluster_id: &str) -> Result<(), Failure> {
    cli_common::hardening::restrict_umask();

    let spec = LogDirFormatSpec {
        config,
        cluster_id,
        feature_levels: &default_feature_levels(MetadataVersion::LATEST, config),
        voters: None,
        users: &[],
    };

    spec.write(&all_dirs(config), &mut os_seeded_rng()?)
}
