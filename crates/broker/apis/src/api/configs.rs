//! Config APIs for topics, brokers and groups.

pub(crate) mod alter_configs;
mod connections;
pub(crate) mod describe_configs;
pub(crate) mod list_config_resources;
pub(crate) mod loggers;

use crate::request::change_authorization::acl_resource;
