//! Turns statements into topologies, and keeps the catalog that they refer to.

pub(crate) mod relation;
pub(crate) mod plan;
pub(crate) mod reader;
pub(crate) mod build;
pub(crate) mod query;
pub(crate) mod catalog;
pub(crate) mod local;

