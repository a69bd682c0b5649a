//! The service ports, and the failed logins that they report.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;

/// Identifies a listening port by the service that it provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ServicePort {
    /// The schema registry's REST API.
    SchemaRegistry,
    /// The REST proxy.
    RestProxy,
    /// The web console.
    Console,
    /// ksqlDB's REST API.
    Sql,
    /// The PostgreSQL protocol.
    Postgres,
}

impl ServicePort {
    /// Every port. The conformance test of the security rules runs for each of them.
    pub const ALL: [ServicePort; 5] = [
        ServicePort::SchemaRegistry,
        ServicePort::RestProxy,
        ServicePort::Console,
        ServicePort::Sql,
        ServicePort::Postgres,
    ];

    /// Returns the port's name in log lines, metrics and the audit log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ServicePort::SchemaRegistry => "SchemaRegistry",
            ServicePort::RestProxy => "RestProxy",
            ServicePort::Console => "Console",
            ServicePort::Sql => "Sql",
            ServicePort::Postgres => "Postgres",
        }
    }
}

/// A login with wrong credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailedLogin {
    /// The port that rejected the login.
    pub port: ServicePort,
    /// The client's address.
    pub address: IpAddr,
    /// The user name that the client sent, cut off after 256 bytes.
    pub claimed_user: String,
}

/// A callback that receives failed logins.
pub type FailedLoginCallback = Arc<dyn Fn(FailedLogin) + Send + Sync>;
