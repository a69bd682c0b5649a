//! ACLs in a run with a mirror: an administrator who keeps granting and revoking them, and the checks after a cutover.

use super::workload::{INPUT, ORDERS, TRANSFORMER_GROUP};
use super::{Cluster, Cutover};
use crate::application::retry_until_ok;
use crate::swarm::Factor;
use crate::world::Simulation;
use client::acl::{
    Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType,
};
use client::{Admin, Error};
use std::collections::BTreeSet;
use tokio::time::{Duration, sleep};
use types::SeededRng;

const MAX_PAUSE_MS: u64 = 600;

/// The indexes in [`changing_acls`] of the ACLs that a cluster has.
pub(super) type AclSet = BTreeSet<usize>;

/// Returns the ACL that the first cluster has from the start, and that nothing deletes.
fn permanent_acl() -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: INPUT.into(),
        pattern: PatternType::Literal,
        principal: "User:mallory".into(),
        host: "*".into(),
        operation: Operation::Read,
        permission: Permission::Deny,
    }
}

fn changing_acls() -> Vec<Acl> {
    let resources = [
        (ResourceType::Topic, INPUT, Operation::Read),
        (ResourceType::Topic, ORDERS, Operation::Read),
        (ResourceType::Topic, ORDERS, Operation::Write),
        (ResourceType::Group, TRANSFORMER_GROUP, Operation::Read),
    ];

    let mut acls = Vec::new();
    for (resource_type, name, operation) in resources {
        for principal in ["User:ann", "User:bo"] {
            acls.push(Acl {
                resource_type,
                name: name.into(),
                principal: principal.into(),
                operation,
                permission: Permission::Allow,
                ..permanent_acl()
            });
        }
    }
    acls
}

impl Simulation {
    pub(super) async fn create_permanent_acl(&mut self) -> Result<(), String> {
        if !self.options.has_factor(Factor::Acls) {
            return Ok(());
        }

        let create = async |admin: &Admin| admin.create_acls(&[permanent_acl()]).await;
        self.call(Cluster::Primary, "creating an ACL", create).await
    }

    pub(super) fn start_acl_changes(&mut self, cluster: Cluster) {
        if !self.options.has_factor(Factor::Acls) {
            return;
        }

        let mut rng = SeededRng::new(self.mirror.rng.next_u64());
        self.spawn(cluster, async move |admin| {
            let acls = changing_acls();
            loop {
                sleep(Duration::from_millis(rng.below(MAX_PAUSE_MS))).await;

                let acl = &acls[rng.below(acls.len() as u64) as usize];
                if rng.below(2) == 0 {
                    retry_until_ok(async || admin.create_acls(std::slice::from_ref(acl)).await)
                        .await;
                } else {
                    retry_until_ok(async || revoke(&admin, acl).await).await;
                }
            }
        });
    }

    /// Returns the changing ACLs in the newest metadata of `cluster`.
    pub(super) fn acls_of(&self, cluster: Cluster) -> AclSet {
        let acls = changing_acls().into_iter().enumerate();
        let present = acls.filter(|(_, acl)| self.has_acl(cluster, acl));
        present.map(|(index, _)| index).collect()
    }

    /// Checks the ACLs after [`Simulation::check_logs`], and before any application uses the destination.
    pub(super) fn check_acls(&mut self, cutover: &Cutover) -> Result<(), String> {
        if !self.options.has_factor(Factor::Acls) {
            return Ok(());
        }

        let mut partitions = cutover.report.partitions();
        let has_input =
            partitions.any(|(topic, one)| topic == INPUT && one.mirrored_end_offset > 0);
        if has_input && !self.has_acl(cutover.destination, &permanent_acl()) {
            return Err(format!(
                "{INPUT} has records, but not the ACL that protects them"
            ));
        }
        self.observed.insert(Factor::Acls);

        let Some(before) = self.mirror.promoted_acls.take() else {
            return Ok(());
        };
        // The two differ only if a request of the killed administrator was still in progress.
        let after = self.acls_of(cutover.destination.other());
        let copied = self.acls_of(cutover.destination);
        let acls = changing_acls();

        let mut granted = before.intersection(&after);
        if let Some(lost) = granted.find(|index| !copied.contains(index)) {
            return Err(format!("the promotion has not copied {:?}", acls[*lost]));
        }

        // The destination of a failback also has ACLs of its own.
        let is_failback =
            self.model.event_counts.promotions + self.model.event_counts.failovers > 1;
        let revoked = copied
            .iter()
            .find(|index| !before.contains(index) && !after.contains(index));
        match revoked {
            Some(index) if !is_failback => Err(format!(
                "the promotion has kept the revoked {:?}",
                acls[*index]
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn has_acl(&self, cluster: Cluster, acl: &Acl) -> bool {
        let nodes = cluster
            .machines()
            .filter_map(|at| self.machines[at].node.as_ref());
        let images = nodes.map(server::SteppedNode::metadata);
        let Some(image) = images.max_by_key(|image| image.provenance().offset) else {
            return false;
        };

        let mut records = image.acls();
        records.any(|record| {
            let codes = [
                record.resource_type,
                record.pattern_type,
                record.operation,
                record.permission_type,
            ];
            Acl::from_codes(
                codes,
                &record.resource_name,
                &record.principal,
                &record.host,
            )
            .as_ref()
                == Some(acl)
        })
    }
}

async fn revoke(admin: &Admin, acl: &Acl) -> Result<(), Error> {
    let filter = AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name.clone()),
        pattern: PatternFilter::Exact(acl.pattern),
        principal: Some(acl.principal.clone()),
        operation: Some(acl.operation),
        ..AclFilter::MATCH_ALL
    };
    admin.delete_acls(&filter).await.map(drop)
}
