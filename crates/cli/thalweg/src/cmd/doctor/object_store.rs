//! Checks the object store of tiered storage: from each broker, and from this machine with a `server.properties`.

use crate::cmd::doctor::finding::Finding;
use cli_common::output::Failure;
use cli_common::time::now_ms;
use client::{Admin, Client};
use config::NodeConfig;
use network::Channel;
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use remote_storage::{Backend, RemoteSegmentStore, STORE_STATUS_CONFIG, StoreSettings};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

const BROKER_RESOURCE_TYPE: i8 = 4;
const STORE_FIX: &str = "check that the store is running, that the rsm.config.* settings are right, and that the \
                         credentials may put, get, list and delete objects under key.prefix";

/// Reports each broker's latest problem with its object store. Brokers without tiered storage, and Apache Kafka, return
/// no status.
pub(super) async fn check_brokers(client: &Client) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let cluster = Admin::new(client.clone()).describe_cluster().await?;

    for (node, _) in cluster.brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
        let subject = format!("object store of broker {}", node.id);
        match fetch_store_error(client, node.id, &node.address()).await {
            Ok(None) => {}
            Ok(Some(cause)) => findings.push(Finding::error(subject, cause, STORE_FIX)),
            Err(error) => {
                let fix = "run this command again, as a user with the DescribeConfigs permission on the cluster";
                findings.push(Finding::warning(
                    subject,
                    format!("not checked: {error}"),
                    fix,
                ));
            }
        }
    }

    Ok(findings)
}

/// Returns a broker's latest problem with its object store, which it reports as the value of a config.
async fn fetch_store_error(
    client: &Client,
    broker: i32,
    address: &str,
) -> Result<Option<String>, client::Error> {
    let resource = DescribeConfigsResource {
        resource_type: BROKER_RESOURCE_TYPE,
        resource_name: broker.to_string().into(),
        configuration_keys: Some(vec![STORE_STATUS_CONFIG.into()]),
        ..DescribeConfigsResource::default()
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        ..DescribeConfigsRequest::default()
    };

    let channel = Channel::connect(address, client.options().channel.clone()).await?;
    let frame = client.send(&channel, &request).await?;
    let Some(result) = frame.decode()?.results.into_iter().next() else {
        return Ok(None);
    };

    if result.error_code != 0 {
        let reason = match result.error_message {
            Some(message) => message.into_owned(),
            None => format!("error code {}", result.error_code),
        };
        return Err(client::Error::Invalid(reason));
    }

    let status = result
        .configs
        .into_iter()
        .find(|config| config.name == STORE_STATUS_CONFIG);
    let cause = status.and_then(|config| config.value);
    Ok(cause.filter(|cause| !cause.is_empty()).map(Cow::into_owned))
}

/// Runs the store check with the settings of a `server.properties` file, if it enables tiered storage.
pub(super) async fn check_from_this_machine(path: &Path, config: &NodeConfig) -> Vec<Finding> {
    match &config.tiered_storage {
        Some(tiering) if config.roles.broker => {
            let subject = format!("object store in {}", path.display());
            check_store(&subject, &tiering.store).await
        }
        _ => Vec::new(),
    }
}

/// Validates the store's settings, and then tries out the store.
async fn check_store(subject: &str, configs: &BTreeMap<String, String>) -> Vec<Finding> {
    let invalid = |error| {
        Finding::error(
            subject,
            error,
            "fix this setting; the node will not start until it is valid",
        )
    };
    let settings = match StoreSettings::from_config(configs) {
        Ok(settings) => settings,
        Err(error) => return vec![invalid(error)],
    };

    let no_effect =
        |warning| Finding::warning(subject, warning, "remove the line, or ignore this warning");
    let mut findings: Vec<Finding> = settings.warnings.iter().map(no_effect).collect();

    // Opening the store would create the directory, and it would belong to the user who runs this command.
    if let Backend::FileSystem(root) = &settings.backend
        && !root.exists()
    {
        let fix = "mount the shared directory; otherwise the node creates an empty local one";
        findings.push(Finding::warning(
            subject,
            format!("directory {} does not exist", root.display()),
            fix,
        ));
        return findings;
    }

    match RemoteSegmentStore::open(settings) {
        Ok(store) => findings.extend(probe_store(subject, &store).await),
        Err(error) => findings.push(invalid(error)),
    }
    findings
}

/// Runs the store's own check under a name that is unique to this process.
async fn probe_store(subject: &str, store: &RemoteSegmentStore) -> Option<Finding> {
    let now = now_ms();
    let name = format!("doctor-{now}-{}", std::process::id());

    let error = store.check(&name, now.cast_unsigned()).await.err()?;
    Some(Finding::error(subject, error.to_string(), STORE_FIX))
}

#[cfg(test)]
mod tests {
    use super::check_store;
    use test_util::TempDir;

    #[tokio::test]
    async fn invalid_settings_and_failed_store_checks_are_reported() {
        let dir = TempDir::new("doctor-store");
        std::fs::write(dir.join("file"), "").expect("the file should be written");
        let root = dir.display().to_string();
        let causes = async |name: &str, value: &str| {
            let configs = [
                ("storage.backend.class", "FileSystemStorage"),
                ("storage.root", &root),
                (name, value),
            ];
            let configs = configs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into();
            check_store("store", &configs)
                .await
                .into_iter()
                .map(|finding| finding.cause)
                .collect::<String>()
        };
        assert_eq!(causes("key.prefix", "tiers/").await, "");
        assert!(
            causes("key.prefix", "file/")
                .await
                .starts_with("multipart upload failed")
        );
        assert!(
            causes("key.prefixes", "tiers/")
                .await
                .contains("key.prefixes is unknown")
        );
        assert!(
            causes("storage.root", &format!("{root}/absent"))
                .await
                .ends_with("does not exist")
        );
    }
}
