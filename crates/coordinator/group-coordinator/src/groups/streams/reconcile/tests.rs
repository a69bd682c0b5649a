//! Tests of role changes within one member. Task movement between members is covered by the protocol tests, and for
//! random groups by `tests/machine/streams.rs`.

use super::*;
use crate::groups::operation_context::ReplayableGroup;
use crate::groups::streams::records;
use std::sync::Arc;

fn task() -> Task {
    (Arc::from("1"), 0)
}

fn task_in_role(role: TaskRole) -> Tasks {
    let mut tasks = Tasks::default();
    tasks.in_role_mut(role).insert(task());
    tasks
}

/// Creates a group with target epoch 3 and two members, `a` and `b`, in different processes. They hold the same task,
/// in the roles `of_a` and `of_b`.
fn group_with_task_roles(of_a: Option<TaskRole>, of_b: Option<TaskRole>) -> StreamsGroup {
    let mut group = StreamsGroup::default();
    for (id, role) in [("a", of_a), ("b", of_b)] {
        let mut member = Member {
            epoch: 2,
            assigned: role.map(task_in_role).unwrap_or_default(),
            ..Member::default()
        };
        member.metadata.process_id = id.into();
        group.apply(&records::member_record("g", id, member.metadata.clone()));
        group.apply(&records::current_assignment_record("g", id, &member));
    }
    group.apply(&records::target_epoch("g", 3, 0));
    group
}

fn reconcile_once(group: &StreamsGroup, target: TaskRole, owned: Option<TaskRole>) -> Member {
    let (target, owned) = (
        task_in_role(target),
        owned.map(task_in_role).unwrap_or_default(),
    );
    let reconciliation = Reconciliation {
        group,
        id: "a",
        target: &target,
        owned: Some(&owned),
    };
    reconciliation.step(&group.members()["a"]).unwrap()
}

#[test]
fn standby_keeps_running_until_it_can_be_promoted() {
    let waits = reconcile_once(
        &group_with_task_roles(Some(TaskRole::Standby), Some(TaskRole::Active)),
        TaskRole::Active,
        Some(TaskRole::Standby),
    );
    assert_eq!(
        (waits.state, waits.assigned),
        (
            MemberState::UnreleasedTasks,
            task_in_role(TaskRole::Standby)
        )
    );
    let takes = reconcile_once(
        &group_with_task_roles(Some(TaskRole::Standby), None),
        TaskRole::Active,
        Some(TaskRole::Standby),
    );
    assert_eq!(
        (takes.state, takes.epoch, takes.assigned),
        (MemberState::Stable, 3, task_in_role(TaskRole::Active))
    );
    assert_eq!(takes.task_epochs[&task()], 3);
}

#[test]
fn demoted_active_task_becomes_standby_before_revocation_completes() {
    let next = reconcile_once(
        &group_with_task_roles(Some(TaskRole::Active), None),
        TaskRole::Standby,
        Some(TaskRole::Active),
    );
    assert_eq!((next.state, next.epoch), (MemberState::UnrevokedTasks, 2));
    assert_eq!(
        (next.assigned, next.tasks_pending_revocation),
        (
            task_in_role(TaskRole::Standby),
            task_in_role(TaskRole::Active)
        )
    );
    let done = reconcile_once(
        &group_with_task_roles(Some(TaskRole::Active), None),
        TaskRole::Standby,
        Some(TaskRole::Standby),
    );
    assert_eq!(
        (done.state, done.assigned, done.tasks_pending_revocation),
        (
            MemberState::Stable,
            task_in_role(TaskRole::Standby),
            Tasks::default()
        )
    );
}

#[test]
fn member_in_unknown_state_must_rejoin() {
    let group = group_with_task_roles(None, None);
    let member = Member {
        state: MemberState::Unknown,
        ..Member::default()
    };
    let (target, owned) = (Tasks::default(), task_in_role(TaskRole::Active));
    let step = |owned| {
        Reconciliation {
            group: &group,
            id: "a",
            target: &target,
            owned,
        }
        .step(&member)
    };
    assert_eq!(
        step(Some(&owned)).unwrap_err().code,
        ErrorCode::FencedMemberEpoch
    );
    assert_eq!(step(None).unwrap_err().code, ErrorCode::FencedMemberEpoch);
    assert_eq!(step(Some(&target)).unwrap().state, MemberState::Stable);
}
