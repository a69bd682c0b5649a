//! Limits the file descriptors that accepted connections may use, so that clients cannot take the descriptors that a
//! node needs for its files and for other nodes.
//!
//! The process's limit is divided into a share for log segments, a reserve, and the rest for connections. Clients get
//! none of the reserve. Other nodes get part of it, and the remainder is for checkpoints and outgoing connections.

/// The bounds of the reserve, which is otherwise an eighth of the limit.
const MIN_RESERVE: usize = 64;
const MAX_RESERVE: usize = 1024;

/// How far a connection may reach into the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DescriptorPriority {
    Client,
    /// A connection to the inter-broker listener from an unknown address, which may be a client's.
    InterBrokerListener,
    /// A connection to a controller listener, or from the address of another broker.
    Node,
}

/// The file descriptor usage at the time a connection is accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DescriptorUsage {
    /// The process's limit on open files.
    pub(crate) limit: usize,
    /// The number of descriptors that log segments may use.
    pub(crate) for_segments: usize,
    /// The number of connections that are already open.
    pub(crate) connections: usize,
    /// The new connection's descriptor. The kernel assigns the lowest free number, so at least this many descriptors
    /// are in use, whatever they are used for.
    pub(crate) descriptor: usize,
}

impl DescriptorUsage {
    /// Returns whether the new connection may stay open.
    pub(crate) fn admits(self, priority: DescriptorPriority) -> bool {
        let reserve = (self.limit / 8)
            .clamp(MIN_RESERVE, MAX_RESERVE)
            .min(self.limit / 4);
        let kept_free = match priority {
            DescriptorPriority::Client => reserve,
            DescriptorPriority::InterBrokerListener => reserve * 3 / 4,
            DescriptorPriority::Node => reserve / 4,
        };
        let usable = self.limit - kept_free;

        let for_segments = self.for_segments.min(self.limit / 2);
        self.descriptor < usable && self.connections + for_segments < usable
    }
}

/// Returns the process's current limit on open files, which an operator can change at any time.
pub(crate) fn descriptor_limit() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::DescriptorPriority::{Client, InterBrokerListener, Node};
    use super::DescriptorUsage;

    #[test]
    fn clients_are_refused_first_and_no_connection_gets_the_last_descriptors() {
        let admitted = |connections, descriptor| {
            let usage = DescriptorUsage {
                limit: 1024,
                for_segments: 512,
                connections,
                descriptor,
            };
            [Client, InterBrokerListener, Node].map(|priority| usage.admits(priority))
        };
        assert_eq!(admitted(383, 400), [true, true, true]);
        assert_eq!(admitted(384, 400), [false, true, true]);
        assert_eq!(admitted(416, 450), [false, false, true]);
        assert_eq!(admitted(480, 500), [false, false, false]);
        assert_eq!(
            admitted(0, 896),
            [false, true, true],
            "descriptors that are not connections should count too"
        );
        assert_eq!(admitted(0, 992), [false, false, false]);
    }
}
