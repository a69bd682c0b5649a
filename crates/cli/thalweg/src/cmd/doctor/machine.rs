//! Checks of the local machine: resource limits, and the node that a `server.properties` describes.

use super::{FREE_SHARE_MIN, Finding, nearly_full};
use cli_common::output::Failure;
use cli_common::properties::load_properties;
use config::NodeConfig;
use rustix::process::Resource;
use std::path::Path;

/// Minimum recommended file descriptor limit. A node needs one per connection, plus some for files.
const DESCRIPTORS_MIN: u64 = 10_000;

/// Checks resource limits and, if `config` is given, the node it describes.
pub(super) fn look(config: Option<&Path>) -> Result<Vec<Finding>, Failure> {
    // A node raises its soft limit itself.
    let limit = rustix::process::getrlimit(Resource::Nofile).maximum;
    let mut findings: Vec<Finding> = limit.and_then(descriptors).into_iter().collect();
    let Some(path) = config else { return Ok(findings) };
    let about = path.display().to_string();
    let resolved = network::resolve_placeholders(&load_properties(path)?).map_err(|error| vec![error.to_string()]);
    match resolved.and_then(|properties| NodeConfig::from_properties(&properties)) {
        Err(errors) => {
            let cure = "a node does not start with it: mend the line";
            findings.extend(errors.into_iter().map(|error| Finding::error(&about, error, cure)));
        }
        Ok(startup) => {
            let cure = "remove the line, or accept that it has no effect";
            findings.extend(startup.warnings.into_iter().map(|warning| Finding::warning(&about, warning.0, cure)));
            let mut dirs = startup.config.log_dirs;
            dirs.push(startup.config.metadata_log_dir);
            dirs.sort();
            dirs.dedup();
            findings.extend(dirs.iter().filter_map(|dir| log_dir(dir)));
        }
    }
    Ok(findings)
}

fn descriptors(limit: u64) -> Option<Finding> {
    (limit < DESCRIPTORS_MIN).then(|| {
        Finding::warning(
            "open files",
            format!("a node that is started here may have {limit} of them, connections included"),
            "raise the hard limit: `ulimit -Hn 100000` as root, or LimitNOFILE=100000 in the systemd unit",
        )
    })
}

fn log_dir(dir: &Path) -> Option<Finding> {
    let about = format!("log dir {}", dir.display());
    let metadata = match std::fs::metadata(dir) {
        Ok(metadata) => metadata,
        Err(error) => {
            let cure = "mount its disk, or create it with `thalweg storage format`";
            return Some(Finding::error(about, error.to_string(), cure));
        }
    };
    if !metadata.is_dir() {
        return Some(Finding::error(about, "it is no folder", "specify another one in log.dirs"));
    }
    if rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_err() {
        let cure = "change its owner to the user that runs the node, for example with chown";
        return Some(Finding::error(about, "this user cannot write to it", cure));
    }
    let volume = rustix::fs::statvfs(dir).ok()?;
    let (free, total) = (volume.f_bavail * volume.f_frsize, volume.f_blocks * volume.f_frsize);
    ((free as f64) < FREE_SHARE_MIN * total as f64).then(|| nearly_full(about, free, total))
}

#[cfg(test)]
mod tests {
    use super::{descriptors, look};
    use test_util::Scratch;

    #[test]
    fn low_open_file_limit_is_reported() {
        assert!(descriptors(4_096).is_some_and(|finding| finding.cause.contains("4096")));
        assert_eq!(descriptors(1 << 20), None);
    }

    #[test]
    fn startup_blockers_are_reported() {
        let folder = Scratch::new("doctor");
        let file = folder.join("server.properties");
        let about_dir = |text: &str| {
            std::fs::write(&file, text).expect("it is written");
            let found = look(Some(&file)).expect("it is read");
            found
                .into_iter()
                .map(|finding| format!("{} {}", finding.about, finding.cause))
                .collect::<Vec<_>>()
                .join("\n")
        };
        let sound = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:1,CTL://127.0.0.1:2\n\
                     controller.listener.names=CTL\ncontroller.quorum.bootstrap.servers=127.0.0.1:2\n";
        let dirs = |dir: &str| format!("{sound}log.dirs={}/{dir}\n", folder.display());
        assert!(about_dir(&dirs("absent")).contains("absent No such file"));
        assert!(about_dir(&dirs("server.properties")).contains("no folder"));
        assert!(about_dir("node.id=x\n").contains("node.id"));
    }
}
