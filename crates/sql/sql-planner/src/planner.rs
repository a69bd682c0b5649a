//! Turns statements into topologies and maintains the catalog that they refer to.

pub(crate) mod build;
pub(crate) mod catalog;
mod explain;
pub(crate) mod local;
pub(crate) mod plan;
pub(crate) mod query;
pub(crate) mod reader;
pub(crate) mod relation;
