//! Kerberos for SASL/GSSAPI (RFC 4752): an [`Acceptor`] for brokers and an [`Initiator`] for clients.
//!
//! All cryptography, ticket validation and replay detection is done by MIT Kerberos' `libgssapi_krb5.so.2`. The library
//! is loaded when the first acceptor or initiator is created, so it is needed neither to build nor to run without
//! Kerberos. A statically linked executable cannot load it.
//!
//! Library calls that may use a file or the network run on a bounded number of threads, never on the caller's. The
//! constructors are the exception: they read `krb5.conf` and the keytab.

mod acceptor;
mod error;
mod gss;
mod initiator;

pub use acceptor::{Acceptor, default_realm};
pub use error::KerberosError;
pub use initiator::{ClientExchange, Initiator};
