//! Config APIs for topics, brokers and groups.

pub(crate) mod alter_configs;
mod connections;
pub(crate) mod describe_configs;
pub(crate) mod list_config_resources;
pub(crate) mod loggers;

use authorizer::Resource;
use describe_configs::resource;

/// Returns the resource whose ACLs govern a config resource. Broker and client metrics configs belong to the cluster
/// resource.
fn acl_resource(kind: i8, name: &str) -> Resource<'_> {
    match kind {
        resource::TOPIC => Resource::topic(name),
        resource::GROUP => Resource::group(name),
        _ => Resource::CLUSTER,
    }
}
