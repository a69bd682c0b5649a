//! Checks of the local machine: resource limits, and the node that a `server.properties` describes.

use crate::cmd::doctor::finding::{Finding, MIN_FREE_DISK_RATIO, nearly_full_disk_finding};
use cli_common::output::Failure;
use cli_common::properties::load_properties;
use cli_common::time::now_ms;
use config::NodeConfig;
use network::{TlsServer, TlsSettings, expiry_warning};
use rustix::process::Resource;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use types::Timestamp;

/// Minimum recommended file descriptor limit. A node needs one per connection, plus some for files.
const MIN_OPEN_FILES: u64 = 10_000;

/// Checks the node that `config` describes, and this machine's resource limits. Without `config`, checks nothing,
/// because the machine may run only clients.
pub(super) fn check_machine(config: Option<&Path>) -> Result<Vec<Finding>, Failure> {
    let Some(path) = config else {
        return Ok(Vec::new());
    };

    // Check the hard limit, because a node raises its soft limit on its own at startup.
    let limit = rustix::process::getrlimit(Resource::Nofile).maximum;
    let mut findings: Vec<Finding> = limit.and_then(check_open_file_limit).into_iter().collect();

    findings.extend(check_config_file(path)?);
    Ok(findings)
}

/// Checks a node's config file and, if that is valid, the certificates and log directories that it names.
fn check_config_file(path: &Path) -> Result<Vec<Finding>, Failure> {
    let subject = path.display().to_string();
    let startup = match network::resolve_placeholders(&load_properties(path)?) {
        Ok(properties) => NodeConfig::from_properties(&properties),
        Err(error) => Err(vec![error.to_string()]),
    };

    let mut findings = Vec::new();
    let startup = match startup {
        Ok(startup) => startup,
        Err(errors) => {
            let fix = "fix this setting; the node will not start until it is valid";
            for error in errors {
                findings.push(Finding::error(&subject, error, fix));
            }
            return Ok(findings);
        }
    };

    let fix = "remove the line, or ignore this warning; the setting has no effect";
    for warning in startup.warnings {
        findings.push(Finding::warning(&subject, warning.0, fix));
    }
    findings.extend(check_certificates(&startup.config));

    let mut dirs = startup.config.log_dirs;
    dirs.push(startup.config.metadata_log_dir);
    dirs.sort();
    dirs.dedup();
    findings.extend(dirs.iter().filter_map(|dir| check_log_dir(dir)));
    Ok(findings)
}

/// Warns about each TLS listener whose certificates cannot be loaded, or expire soon.
fn check_certificates(config: &NodeConfig) -> Vec<Finding> {
    let mut findings = Vec::new();

    for listener in config
        .listeners
        .iter()
        .filter(|listener| listener.protocol.has_tls())
    {
        let subject = format!("certificates of listener {}", listener.name);
        let value = |name: &str| {
            config
                .listener_value(&listener.name, name)
                .map(str::to_owned)
        };

        let tls = match TlsSettings::from_configs(&value).and_then(TlsServer::new) {
            Ok(tls) => tls,
            Err(error) => {
                let fix = "fix the file, or run this command as the user that runs the node";
                findings.push(Finding::warning(
                    subject,
                    format!("not checked: {error}"),
                    fix,
                ));
                continue;
            }
        };

        for (store, expires_at) in tls.certificate_expiries() {
            if let Some(warning) = expiry_warning(Timestamp(now_ms()), expires_at) {
                let cause = format!("the certificate in the {store} {warning}");
                let fix = "replace the file; the node loads it without a restart";
                findings.push(Finding::warning(&subject, cause, fix));
            }
        }
    }

    findings
}

fn check_open_file_limit(limit: u64) -> Option<Finding> {
    (limit < MIN_OPEN_FILES).then(|| {
        Finding::warning(
            "open files",
            format!("a node started from this shell is limited to {limit} open files, including connections"),
            "raise the hard limit: `ulimit -Hn 100000` as root, or LimitNOFILE=100000 in the systemd unit",
        )
    })
}

/// Reports the first problem of a local log directory: it is missing, not writable, or nearly full.
fn check_log_dir(dir: &Path) -> Option<Finding> {
    let subject = format!("log dir {}", dir.display());
    let metadata = match std::fs::metadata(dir) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            let fix = "run this command as the user that runs the node";
            return Some(Finding::warning(
                subject,
                format!("not checked: {error}"),
                fix,
            ));
        }
        Err(error) => {
            let fix = "mount the disk that holds this directory. Run `thalweg storage format` only for a new disk: the node \
                       then starts without the records and votes that it had there";
            return Some(Finding::error(subject, error.to_string(), fix));
        }
    };

    if !metadata.is_dir() {
        let fix = "specify a directory in log.dirs";
        return Some(Finding::error(subject, "not a directory", fix));
    }

    if let Err(error) = check_writable(dir, &metadata) {
        let fix = "change its owner to the user that runs the node, for example with chown";
        let cause = format!("not writable: {error}");
        return Some(Finding::error(subject, cause, fix));
    }

    let volume = rustix::fs::statvfs(dir).ok()?;
    let free = volume.f_bavail * volume.f_frsize;
    let total = volume.f_blocks * volume.f_frsize;
    let is_nearly_full = (free as f64) < MIN_FREE_DISK_RATIO * total as f64;
    is_nearly_full.then(|| nearly_full_disk_finding(subject, free, total))
}

/// Fails unless this user, or the user that is assumed to run the node, may write to `dir`.
fn check_writable(dir: &Path, metadata: &std::fs::Metadata) -> rustix::io::Result<()> {
    let is_for_another_user = is_writable_by_service_user(metadata.uid(), metadata.mode());

    match rustix::fs::access(dir, rustix::fs::Access::WRITE_OK) {
        Err(rustix::io::Errno::ACCESS) if is_for_another_user => Ok(()),
        result => result,
    }
}

/// Returns whether a directory's owner may write to it and is not root. Such a directory is assumed to belong to the
/// user that runs the node, who is often not the user that runs this command.
fn is_writable_by_service_user(owner: u32, mode: u32) -> bool {
    owner != 0 && mode & 0o200 != 0
}

#[cfg(test)]
mod tests {
    use super::{check_machine, check_open_file_limit};
    use test_util::TempDir;

    #[test]
    fn low_open_file_limit_is_reported() {
        assert!(check_open_file_limit(4_096).is_some_and(|finding| finding.cause.contains("4096")));
        assert_eq!(check_open_file_limit(1 << 20), None);
    }

    #[test]
    fn expired_certificate_is_reported() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);

        let directory = TempDir::new("doctor-expiry");
        let keystore = directory.join("node.pem");
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(&keystore, key.serialize_pem() + &certificate.pem()).unwrap();

        let file = directory.join("server.properties");
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\nlisteners=SSL://127.0.0.1:1,CTL://127.0.0.1:2\n\
             listener.security.protocol.map=SSL:SSL,CTL:PLAINTEXT\ninter.broker.listener.name=SSL\n\
             controller.listener.names=CTL\ncontroller.quorum.bootstrap.servers=127.0.0.1:2\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\nlog.dirs={}\n",
            keystore.display(),
            directory.display()
        );
        std::fs::write(&file, text).unwrap();

        let findings = check_machine(Some(&file)).unwrap();
        let is_reported = findings
            .iter()
            .any(|finding| finding.cause.ends_with("keystore has expired"));
        assert!(is_reported, "{findings:?}");
    }

    #[test]
    fn problems_that_would_prevent_node_startup_are_reported() {
        let directory = TempDir::new("doctor");
        let file = directory.join("server.properties");
        let about_dir = |text: &str| {
            std::fs::write(&file, text).expect("the file should be written");
            let found = check_machine(Some(&file)).expect("the check should run");
            found
                .into_iter()
                .map(|finding| format!("{} {}", finding.subject, finding.cause))
                .collect::<Vec<_>>()
                .join("\n")
        };
        let valid = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:1,CTL://127.0.0.1:2\n\
                     controller.listener.names=CTL\ncontroller.quorum.bootstrap.servers=127.0.0.1:2\n";
        let dirs = |dir: &str| format!("{valid}log.dirs={}/{dir}\n", directory.display());
        assert!(about_dir(&dirs("absent")).contains("absent No such file"));
        assert!(about_dir(&dirs("server.properties")).contains("not a directory"));
        assert!(about_dir("node.id=x\n").contains("node.id"));
    }
}
