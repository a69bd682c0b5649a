//! The cost of an authorization check with ten ACLs and with ten thousand. It is measured in-process, because a full
//! request takes ten times as long and its variance would hide the difference.

use super::Entry;
use crate::figures::{ContestantResults, DECISION, DECISION_OF_MANY, Measure, Row};
use crate::lab::{BenchContext, THALWEG};
use crate::rounds::Case;
use authorizer::{
    Acl, Action, Authorizer, Operation, Pattern, Permission, Principal, Resource, ResourceType, SuperUsers,
};
use conformance::fault::{Fault, ensure};
use conformance::process::now;
use std::hint::black_box;
use std::net::IpAddr;
use std::sync::Arc;

const FEW: usize = 10;
const MANY: usize = 10_000;
const DECISIONS: u32 = 1_000_000;

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("acls", format!("acls-{MANY}"), case)]
}

/// Builds an authorizer with `count` ACLs for about a hundred users: half for single topics, and half for a team's
/// topic prefix.
fn authorizer(count: usize) -> Authorizer {
    let acl = |at: usize| {
        let (name, pattern) = match at % 2 {
            0 => (format!("team-{}.topic-{at}", at % 97), Pattern::Literal),
            _ => (format!("team-{}", at % 97), Pattern::Prefixed),
        };
        Arc::new(Acl {
            kind: ResourceType::Topic,
            name: name.into(),
            pattern,
            principal: format!("User:{}", at % 101).into(),
            host: "*".into(),
            operation: if at.is_multiple_of(3) { Operation::Read } else { Operation::Write },
            permission: Permission::Allow,
        })
    };
    Authorizer::new(Arc::new(SuperUsers::default()), false, &(0..count).map(acl).collect::<Vec<_>>())
}

/// Returns the time per authorization decision, in nanoseconds.
fn decisions(authorizer: &Authorizer) -> Result<f64, Fault> {
    let topics: Vec<String> = (0..FEW).map(|at| format!("team-{}.topic-{at}", at % 97)).collect();
    let host = IpAddr::from([10, 0, 0, 1]);
    let (started, mut allowed) = (now(), 0_u32);
    for at in 0..DECISIONS {
        let which = at as usize % FEW;
        let user = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"][which];
        let action = Action {
            principal: Principal { kind: "User", name: user },
            host,
            operation: if which.is_multiple_of(3) { Operation::Read } else { Operation::Write },
            resource: Resource::topic(&topics[which]),
        };
        allowed += u32::from(authorizer.decide(black_box(&action)).is_allowed);
    }
    let each = (now() - started).as_secs_f64() * 1e9 / f64::from(DECISIONS);
    ensure(allowed == DECISIONS, || format!("{allowed} of {DECISIONS} were allowed"))?;
    Ok(each)
}

fn case(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let (few, many) = (authorizer(FEW), authorizer(MANY));
    let mut contest = ContestantResults::new(THALWEG);
    for _ in 0..lab.options.rounds {
        let measure = Measure::default().with(DECISION, decisions(&few)?);
        contest.add(measure.with(DECISION_OF_MANY, decisions(&many)?));
    }
    let case = Case {
        workload: "acls",
        name: format!("acls-{MANY}"),
        load: format!(
            "decisions of the authorizer on writes and reads that are allowed, with {FEW} ACLs and with {MANY}"
        ),
        promise: "none: nothing is written",
    };
    Ok(case.row(vec![contest]))
}
