//! Looks up the network addresses of brokers, controllers and partition leaders.

use crate::NodeContext;
use crate::node_endpoint::NodeEndpoint;
use config::keys;
use metadata::MetadataImage;
use network::PeerAddress;
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaderEpoch, NodeId, Uuid};

impl NodeContext {
    /// Returns the address of a broker's inter-broker listener.
    pub fn broker_address(&self, node: NodeId) -> Option<PeerAddress> {
        let image = self.quorum.borrow_image();
        let (host, port) = image.broker(node)?.endpoint(&self.inter_broker_listener)?;
        Some(PeerAddress {
            host: host.to_owned(),
            port,
        })
    }

    /// Returns the endpoints of the brokers that have a listener with this name.
    pub fn endpoints(
        &self,
        image: &MetadataImage,
        listener: &str,
        fenced_too: bool,
    ) -> Vec<NodeEndpoint> {
        let mut endpoints = Vec::new();
        for broker in image.brokers() {
            if broker.is_fenced() && !fenced_too {
                continue;
            }
            let Some((host, port)) = broker.endpoint(listener) else {
                continue;
            };

            endpoints.push(NodeEndpoint {
                node: broker.node(),
                listener: listener.to_owned(),
                host: host.to_owned(),
                port: i32::from(port),
                rack: broker.record.rack.as_deref().map(str::to_owned),
                fenced: broker.is_fenced(),
            });
        }

        endpoints
    }

    /// Returns the leader and leader epoch of a partition from the metadata. The topic is looked up by `id`, or by
    /// `name` if `id` is zero.
    pub fn partition_leader(
        &self,
        id: Uuid,
        name: &str,
        index: i32,
    ) -> Option<(NodeId, LeaderEpoch)> {
        let image = self.quorum.borrow_image();
        let topic = if id == Uuid::ZERO {
            image.topics().by_name(name)
        } else {
            image.topics().by_id(id)
        };

        let partition = topic?.partition(index)?;
        Some((partition.leader, partition.leader_epoch))
    }

    /// Returns these brokers' endpoints on a listener, for responses that name other leaders (KIP-951).
    pub fn broker_endpoints(&self, listener: &str, leaders: &BTreeSet<i32>) -> Vec<NodeEndpoint> {
        if leaders.is_empty() {
            return Vec::new();
        }

        let all = self.endpoints(&self.quorum.borrow_image(), listener, false);
        all.into_iter()
            .filter(|endpoint| leaders.contains(&endpoint.node.0))
            .collect()
    }

    /// Returns the endpoints of all known controllers. These are the registered controllers plus the quorum voters.
    pub fn controller_endpoints(&self) -> Vec<NodeEndpoint> {
        let listener_names = self
            .config
            .text(keys::CONTROLLER_LISTENER_NAMES)
            .unwrap_or_default();
        let Some(listener) = config::list_items(listener_names).next() else {
            // No controller listener is configured, as on a single node that uses only one port.
            return self.controllers.clone();
        };
        let listener = listener.to_uppercase();

        // A later source replaces the endpoint that an earlier one has for the same node.
        let mut endpoints = BTreeMap::new();
        for voter in self.quorum.status().voters {
            if let Some(address) = voter.address {
                endpoints.insert(
                    voter.node,
                    controller_endpoint(voter.node, &listener, address),
                );
            }
        }
        for endpoint in registered_controllers(&self.image(), &listener) {
            endpoints.insert(endpoint.node, endpoint);
        }
        if let Some(local) = self.controllers.first() {
            endpoints.insert(local.node, local.clone());
        }

        endpoints.into_values().collect()
    }

    /// Returns a live broker to report to clients as the controller. Clients send their controller requests to that
    /// broker, which forwards them to the active controller.
    pub fn any_alive_broker(&self, image: &MetadataImage) -> NodeId {
        if image.is_alive(self.node_id) {
            return self.node_id;
        }

        image
            .brokers()
            .find(|broker| !broker.is_fenced())
            .map_or(NodeId::NONE, metadata::BrokerRegistration::node)
    }

    /// Returns the leader of the metadata quorum.
    pub fn quorum_leader(&self) -> NodeId {
        self.quorum.status().leader
    }
}

/// Returns each registered controller's endpoint on `listener`, or its first endpoint if it has no such listener.
fn registered_controllers(image: &MetadataImage, listener: &str) -> Vec<NodeEndpoint> {
    let mut endpoints = Vec::new();
    for controller in image.controllers() {
        let registered = &controller.end_points;
        let on_listener = registered
            .iter()
            .find(|endpoint| *endpoint.name == *listener);
        let Some(endpoint) = on_listener.or(registered.first()) else {
            continue;
        };

        let node = NodeId(controller.controller_id);
        let address = PeerAddress {
            host: endpoint.host.to_string(),
            port: endpoint.port,
        };
        endpoints.push(controller_endpoint(node, listener, address));
    }

    endpoints
}

fn controller_endpoint(node: NodeId, listener: &str, address: PeerAddress) -> NodeEndpoint {
    NodeEndpoint {
        node,
        listener: listener.to_owned(),
        host: address.host,
        port: i32::from(address.port),
        rack: None,
        fenced: false,
    }
}
