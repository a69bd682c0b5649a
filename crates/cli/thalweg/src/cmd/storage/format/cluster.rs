//! Formats all nodes of a new cluster on one machine, for `thalweg security init`.

use super::scram::NewUser;
use super::{
    LogDirFormatSpec, all_dirs, default_feature_levels, new_cluster_id, os_seeded_rng,
    standalone_voters,
};
use auth::ScramHash;
use cli_common::output::Failure;
use config::NodeConfig;
use metadata::MetadataVersion;
use record::control::Voters;
use types::Uuid;

/// Formats the log directories of `configs` as the initial voters of a dynamic quorum, with one user who has both SCRAM
/// mechanisms. Returns the new cluster ID. The directories must not exist yet.
pub(crate) fn format_cluster(
    configs: &[NodeConfig],
    user: &str,
    password: &str,
) -> Result<Uuid, Failure> {
    let (cluster_id, mut rng) = (new_cluster_id()?, os_seeded_rng()?);
    let mut voters = Voters { voters: Vec::new() };
    for config in configs {
        voters
            .voters
            .extend(standalone_voters(config, &mut rng)?.voters);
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
    Ok(cluster_id)
}
