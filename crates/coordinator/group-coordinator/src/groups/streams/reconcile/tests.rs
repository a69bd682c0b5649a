//! Tests of role changes within one member. Task movement between members is covered by the protocol tests, and for
//! random groups by `tests/machine/streams.rs`.

use super::*;
use crate::groups::step::ReplayableGroup;
use crate::groups::streams::records;
use std::sync::Arc;

fn task() -> Task {
    (Arc::from("1"), 0)
}

fn task_in_role(role: Role) -> Tasks {
    let mut tasks = Tasks::default();
    tasks.in_role_mut(role).insert(task());
    tasks
}

/// Creates a group with target epoch 3, in which `a` and `b` (in different processes) hold the task in the given roles.
fn group(of_a: Option<Role>, of_b: Option<Role>) -> StreamsGroup {
    let mut group = StreamsGroup::default();
    for (id, role) in [("a", of_a), ("b", of_b)] {
        let mut member = Member { epoch: 2, assigned: role.map(task_in_role).unwrap_or_default(), ..Member::default() };
        member.metadata.process_id = id.into();
        group.apply(&records::member_record("g", id, member.metadata.clone()));
        group.apply(&records::current_assignment_record("g", id, &member));
    }
    group.apply(&records::target_epoch("g", 3, 0));
    group
}

fn reconcile_once(group: &StreamsGroup, target: Role, owned: Option<Role>) -> Member {
    let (target, owned) = (task_in_role(target), owned.map(task_in_role).unwrap_or_default());
    let reconciliation = Reconciliation { group, id: "a", target: &target, owned: Some(&owned) };
    reconciliation.step(&group.members()["a"]).unwrap()
}

#[test]
fn standby_keeps_running_until_it_can_be_promoted() {
    let waits = reconcile_once(&group(Some(Role::Standby), Some(Role::Active)), Role::Active, Some(Role::Standby));
    assert_eq!((waits.state, waits.assigned), (MemberState::UnreleasedTasks, task_in_role(Role::Standby)));
    let takes = reconcile_once(&group(Some(Role::Standby), None), Role::Active, Some(Role::Standby));
    assert_eq!((takes.state, takes.epoch, takes.assigned), (MemberState::Stable, 3, task_in_role(Role::Active)));
    assert_eq!(takes.task_epochs[&task()], 3);
}

#[test]
fn active_task_becomes_standby_immediately_while_active_role_is_being_revoked() {
    let next = reconcile_once(&group(Some(Role::Active), None), Role::Standby, Some(Role::Active));
    assert_eq!((next.state, next.epoch), (MemberState::UnrevokedTasks, 2));
    assert_eq!((next.assigned, next.revoking_tasks), (task_in_role(Role::Standby), task_in_role(Role::Active)));
    let done = reconcile_once(&group(Some(Role::Active), None), Role::Standby, Some(Role::Standby));
    assert_eq!(
        (done.state, done.assigned, done.revoking_tasks),
        (MemberState::Stable, task_in_role(Role::Standby), Tasks::default())
    );
}

#[test]
fn member_in_unknown_state_must_rejoin() {
    let group = group(None, None);
    let member = Member { state: MemberState::Unknown, ..Member::default() };
    let (target, owned) = (Tasks::default(), task_in_role(Role::Active));
    let step = |owned| Reconciliation { group: &group, id: "a", target: &target, owned }.step(&member);
    assert_eq!(step(Some(&owned)).unwrap_err().code, ErrorCode::FencedMemberEpoch);
    assert_eq!(step(None).unwrap_err().code, ErrorCode::FencedMemberEpoch);
    assert_eq!(step(Some(&target)).unwrap().state, MemberState::Stable);
}
