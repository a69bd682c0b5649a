//! The Kubernetes objects that record the state of a release.
//!
//! The commands read them at run time, because tools such as Argo CD render the chart without access to the cluster.
//!
//! | ConfigMap | written by | exists |
//! |---|---|---|
//! | `NAME` | the chart, after the hooks before an upgrade | while the release is installed |
//! | `NAME-cluster-id` | the first controller's init container | as long as the volumes |

use super::api::KubernetesApi;
use clap::Args;
use cli_common::options::parse_name_value;
use cli_common::output::Failure;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const CLUSTER_ID_KEY: &str = "cluster-id";
const FIRST_CONTROLLER_KEY: &str = "first-controller";
const SETTINGS_KEY: &str = "settings.json";

#[derive(Args)]
pub(crate) struct ReleaseArgs {
    /// The name of the chart's ConfigMap, and the prefix of the other objects' names
    #[arg(long = "release", value_name = "NAME")]
    pub(super) name: String,
    /// The lowest ID of a controller: 0 if the brokers are the controllers
    #[arg(long, value_name = "ID")]
    pub(super) first_controller: i32,
    /// A label for the objects that the command creates; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    label: Vec<(String, String)>,
}

/// The values of the chart whose change needs a check.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Settings {
    pub(super) replicas: u32,
    pub(super) controllers: u32,
    /// The values that a running cluster cannot change, by their names in the chart.
    pub(super) fixed: BTreeMap<String, String>,
}

/// A release of the chart in the pod's namespace.
pub(super) struct Release<'a> {
    pub(super) api: KubernetesApi,
    pub(super) args: &'a ReleaseArgs,
}

impl<'a> Release<'a> {
    /// Uses the pod's service account to access the release.
    pub(super) fn from_pod(args: &'a ReleaseArgs) -> Result<Release<'a>, Failure> {
        let api = KubernetesApi::from_pod()?;
        Ok(Release { api, args })
    }

    /// Returns the settings that were applied last, or `None` if the release is not installed.
    pub(super) async fn installed_settings(&self) -> Result<Option<Settings>, Failure> {
        let name = &self.args.name;
        let Some(object) = self.get("configmaps", name).await? else {
            return Ok(None);
        };

        let settings = serde_json::from_str(config_map_value(&object, SETTINGS_KEY)?);
        settings.map(Some).map_err(|error| {
            Failure::msg(format!(
                "{SETTINGS_KEY} in ConfigMap {name} is invalid: {error}"
            ))
        })
    }

    /// Returns the name of the ConfigMap that records the cluster ID.
    pub(super) fn cluster_id_name(&self) -> String {
        format!("{}-cluster-id", self.args.name)
    }

    /// Returns the recorded cluster ID, or `None` if no cluster has been created.
    ///
    /// Fails if the cluster was created with its controllers on other nodes than the release asks for.
    pub(super) async fn cluster_id(&self) -> Result<Option<String>, Failure> {
        let Some(object) = self.get("configmaps", &self.cluster_id_name()).await? else {
            return Ok(None);
        };

        let recorded = config_map_value(&object, FIRST_CONTROLLER_KEY)?;
        let requested = self.args.first_controller;
        if recorded != requested.to_string() {
            return Err(Failure::msg(format!(
                "cannot change dedicatedControllers.enabled: the cluster's metadata is on the controllers with IDs \
                 from {recorded}, and controllers with IDs from {requested} would start without it. Restore the \
                 value, or install a second release and mirror this one"
            )));
        }

        Ok(Some(config_map_value(&object, CLUSTER_ID_KEY)?.to_owned()))
    }

    /// Records `cluster_id`, unless an ID is already recorded.
    pub(super) async fn record_cluster_id(&self, cluster_id: &str) -> Result<(), Failure> {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": self.metadata(&self.cluster_id_name()),
            "immutable": true,
            "data": {
                CLUSTER_ID_KEY: cluster_id,
                FIRST_CONTROLLER_KEY: self.args.first_controller.to_string(),
            },
        });

        let collection = self.api.collection("configmaps");
        self.api.create_if_absent(&collection, &object).await
    }

    /// Returns an object in the release's namespace, or `None` if it does not exist. `resource` is a plural.
    pub(super) async fn get(&self, resource: &str, name: &str) -> Result<Option<Value>, Failure> {
        let collection = self.api.collection(resource);
        self.api.get(&format!("{collection}/{name}")).await
    }

    /// Returns the metadata of a new object that must outlive the release.
    pub(super) fn metadata(&self, name: &str) -> Value {
        let labels: BTreeMap<String, String> = self.args.label.iter().cloned().collect();

        // Argo CD can track objects by the instance label, and would then prune one that the chart does not render.
        let annotations = json!({
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
        });

        json!({"name": name, "labels": labels, "annotations": annotations})
    }
}

fn config_map_value<'a>(object: &'a Value, key: &str) -> Result<&'a str, Failure> {
    object["data"][key].as_str().ok_or_else(|| {
        let name = &object["metadata"]["name"];
        Failure::msg(format!(
            "ConfigMap {name} has no key {key}, so it is not this chart's: rename it, or use another release name"
        ))
    })
}
