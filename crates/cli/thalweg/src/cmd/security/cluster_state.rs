//! `cluster.json`: what `thalweg security init` records about a cluster, for the other `thalweg security` commands.
//! It contains no secret. The nodes' directories cannot serve for this, because they move to the nodes' machines.

use super::certificate_authority::{
    CA_KEY_FILE, CaCertificate, CertificateAuthority, NEXT_CA_KEY_FILE,
};
use super::nodes::{Node, Port};
use cli_common::output::Failure;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;

pub(super) const STATE_FILE: &str = "cluster.json";
pub(super) const FORMAT_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct ClusterState {
    pub(super) version: u32,
    pub(super) cluster_id: String,
    pub(super) admin: String,
    /// The default replication factor, which is the same on nodes that are added later.
    pub(super) replicas: usize,
    /// The ports that each node listens on. A node that is only a broker omits the controller port.
    pub(super) ports: Vec<Port>,
    pub(super) nodes: Vec<Node>,
    /// The CA whose key is in [`CA_KEY_FILE`].
    pub(super) ca: CaCertificate,
    pub(super) rotation: Rotation,
}

/// The progress of `thalweg security rotate-ca`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Rotation {
    None,
    /// This new CA is trusted too, but the old one still signs.
    Started(CaCertificate),
    /// This new CA signs, but the old one is still trusted.
    Reissued(CaCertificate),
}

impl ClusterState {
    pub(super) fn load(dir: &Path) -> Result<ClusterState, Failure> {
        let path = dir.join(STATE_FILE);
        let text = std::fs::read_to_string(&path).map_err(|error| {
            Failure::msg(format!(
                "cannot read {}: {error}; --dir must name the directory that `thalweg security init` created",
                path.display()
            ))
        })?;

        let damaged = |error| Failure::msg(format!("{} is damaged: {error}", path.display()));
        let json: Value = serde_json::from_str(&text).map_err(damaged)?;
        if json["version"] != FORMAT_VERSION {
            return Err(Failure::msg(format!(
                "{} has format version {}, but this release of thalweg reads only version {FORMAT_VERSION}",
                path.display(),
                json["version"]
            )));
        }

        serde_json::from_value(json).map_err(damaged)
    }

    pub(super) fn to_json(&self) -> String {
        let json =
            serde_json::to_string_pretty(self).expect("the state has no map with non-string keys");

        json + "\n"
    }

    /// Loads the CA that signs new certificates.
    pub(super) fn signing_ca(&self, dir: &Path) -> Result<CertificateAuthority, Failure> {
        match &self.rotation {
            Rotation::None | Rotation::Started(_) => {
                CertificateAuthority::load(&self.ca, &dir.join(CA_KEY_FILE))
            }
            Rotation::Reissued(next) => {
                CertificateAuthority::load(next, &dir.join(NEXT_CA_KEY_FILE))
            }
        }
    }

    /// Returns the certificates that nodes and clients must trust, in PEM format.
    pub(super) fn trusted_pem(&self) -> String {
        match &self.rotation {
            Rotation::None => self.ca.pem.clone(),
            Rotation::Started(next) | Rotation::Reissued(next) => {
                format!("{}{}", self.ca.pem, next.pem)
            }
        }
    }
}
