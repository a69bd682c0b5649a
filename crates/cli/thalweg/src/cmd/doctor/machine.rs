//! Checks of the local machine: resource limits, and the node that a `server.properties` describes.

use crate::cmd::doctor::finding::{
    Finding, MIN_FREE_DISK_RATIO, default_log_dir_finding, nearly_full_disk_finding,
};
use crate::cmd::environment::Environment;
use crate::cmd::server::StartupConfig;
use crate::cmd::server::child_processes::{check_masking_rules, check_service_configs};
use crate::cmd::storage::{default_log_dir, would_format_at_startup};
use cli_common::output::Failure;
use cli_common::time::now_ms;
use config::{NodeConfig, keys};
use network::{TlsServer, TlsSettings, expiry_warning};
use rustix::process::Resource;
use server::NodeEnvironment;
use std::cell::RefCell;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use types::Timestamp;

const STARTUP_FIX: &str = "the node will not start until this is fixed. If only this user cannot read a file, run the \
                           command as the user that runs the node";

/// Minimum recommended file descriptor limit. A node needs one per connection, plus some for files.
const MIN_OPEN_FILES: u64 = 10_000;

/// Checks this machine's resource limits and the node that the file at `path` describes, and adds to `findings`.
/// Returns the node's configuration, or `None` if the file is invalid. Writes no file and binds no port.
pub(super) fn check_machine(
    path: &Path,
    findings: &mut Vec<Finding>,
) -> Result<Option<Arc<NodeConfig>>, Failure> {
    // Check the hard limit, because a node raises its soft limit on its own at startup.
    let limit = rustix::process::getrlimit(Resource::Nofile).maximum;
    findings.extend(limit.and_then(check_open_file_limit));

    let subject = path.display().to_string();
    let environment = Environment::read()?;
    let warnings = RefCell::new(Vec::new());
    let warn = |warning: &str| {
        let fix = "remove the setting, or ignore this warning";
        warnings
            .borrow_mut()
            .push(Finding::warning(&subject, warning, fix));
    };
    let loaded = StartupConfig::load(Some(path), &environment, |_| Ok(()), &warn);
    findings.extend(warnings.into_inner());

    let config = match loaded {
        Ok(startup) => Arc::new(startup.config),
        Err(failure) => {
            findings.push(Finding::error(
                "configuration",
                failure.into_message(),
                STARTUP_FIX,
            ));
            return Ok(None);
        }
    };

    for error in startup_errors(&config, &environment) {
        findings.push(Finding::error(&subject, error, STARTUP_FIX));
    }
    findings.extend(check_certificates(&config));
    findings.extend(check_audit_log(&config));
    if let Some(dir) = default_log_dir(&config).filter(|dir| dir.exists()) {
        findings.push(default_log_dir_finding(config.node_id, dir.display()));
    }

    let mut dirs = config.log_dirs.clone();
    dirs.push(config.metadata_log_dir.clone());
    dirs.sort();
    dirs.dedup();
    findings.extend(dirs.iter().filter_map(|dir| check_log_dir(dir)));

    Ok(Some(config))
}

/// Returns the errors of those steps of a node's startup that only read.
fn startup_errors(config: &Arc<NodeConfig>, environment: &Environment) -> Vec<String> {
    let machine = NodeEnvironment::real();
    let mut errors = server::check_settings(config, &machine.clock);
    let mut failures = Vec::new();

    // The services load the node's security settings, and would repeat their errors.
    if errors.is_empty() {
        failures.extend(check_service_configs(config).err());
        failures.extend(check_masking_rules(config).err());
    }

    match would_format_at_startup(config, environment) {
        Ok(true) => {}
        Ok(false) => errors.extend(server::check_storage(config, machine.disk.as_ref()).err()),
        Err(failure) => failures.push(failure),
    }

    let messages = errors.iter().map(ToString::to_string);
    messages
        .chain(failures.into_iter().map(Failure::into_message))
        .collect()
}

/// Reports an audit log that the node could not create or append to.
fn check_audit_log(config: &NodeConfig) -> Option<Finding> {
    let configured = config.text(keys::THALWEG_AUDIT_LOG).unwrap_or_default();
    if configured.is_empty() {
        return None;
    }

    // The leading `.` gives a bare file name a parent. An absolute path replaces it.
    let file = Path::new(".").join(configured);
    let target = if file.exists() {
        file.as_path()
    } else {
        file.parent()?
    };
    let writable = std::fs::metadata(target)
        .and_then(|metadata| check_writable(target, &metadata).map_err(Into::into));

    let cause = format!("not writable: {}", writable.err()?);
    Some(Finding::error(
        format!("audit log {configured}"),
        cause,
        STARTUP_FIX,
    ))
}

/// Warns about each TLS listener whose certificates expire soon.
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

        // `startup_errors` reports the files that cannot be loaded.
        let Ok(tls) = TlsSettings::from_configs(&value).and_then(TlsServer::new) else {
            continue;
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
    use super::{Finding, check_machine, check_open_file_limit};
    use crate::cmd::doctor::finding::FindingSeverity;
    use std::path::Path;
    use test_util::TempDir;

    fn findings_for(file: &Path) -> Vec<Finding> {
        let mut findings = Vec::new();
        check_machine(file, &mut findings).expect("the check should run");
        findings
    }

    #[test]
    fn startup_errors_are_found_without_writing_or_binding() {
        let directory = TempDir::new("doctor-startup");
        let data = directory.join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(
            data.join("meta.properties"),
            "version=1\nnode.id=1\ncluster.id=c\n",
        )
        .unwrap();

        let running_node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = running_node.local_addr().unwrap();
        let file = directory.join("server.properties");
        let errors = |settings: &str| -> String {
            let text = format!(
                "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://{address},X://127.0.0.1:2\n\
                 listener.security.protocol.map=PLAINTEXT:PLAINTEXT,X:PLAINTEXT\nlog.dirs={}\n{settings}\n",
                data.display()
            );
            std::fs::write(&file, text).unwrap();

            let mut findings = findings_for(&file);
            findings.retain(|finding| finding.severity == FindingSeverity::Error);
            findings.into_iter().map(|finding| finding.cause).collect()
        };

        let authorizer =
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let audit = format!("{authorizer}\nthalweg.audit.log={}", data.display());
        assert_eq!(errors(&format!("{audit}/audit.jsonl")), "");
        assert_eq!(errors(&format!("thalweg.console.listen={address}")), "");

        let protocol = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,X";
        for (settings, expected) in [
            (
                format!("{protocol}:SSL\nssl.keystore.location=/absent"),
                "/absent",
            ),
            (
                format!("{protocol}:SASL_PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER"),
                "OAUTHBEARER would accept",
            ),
            (format!("{audit}/absent/audit.jsonl"), "not writable"),
            (
                "thalweg.console.listen=https://127.0.0.1:3".to_owned(),
                "thalweg.console.listen",
            ),
            (
                "thalweg.sql.postgres.listen=127.0.0.1:3".to_owned(),
                "needs thalweg.sql.listen",
            ),
            ("node.id=2".to_owned(), "belongs to node 1"),
        ] {
            let found = errors(&settings);
            assert!(found.contains(expected), "{settings}: {found}");
        }

        assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1);
    }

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

        let findings = findings_for(&file);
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
            findings_for(&file)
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
