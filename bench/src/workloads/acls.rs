//! Measures the cost of an authorization check with 10 ACLs and with 10,000 ACLs. The authorizer is called in-process,
//! because a full request takes ten times as long as the check and its variance would hide the difference.

use super::WorkloadCase;
use crate::context::{BenchContext, THALWEG};
use crate::metrics::{AUTHORIZE_TIME, AUTHORIZE_TIME_MANY_ACLS, BrokerResults, CaseResults, RoundMetrics};
use crate::rounds::CaseDescription;
use authorizer::{
    Acl, Action, Authorizer, Operation, PatternType, Permission, Principal, Resource, ResourceType, SuperUsers,
};
use conformance::error::{TestError, ensure};
use conformance::process::now;
use std::hint::black_box;
use std::net::IpAddr;
use std::sync::Arc;

const FEW_ACLS: usize = 10;
const MANY_ACLS: usize = 10_000;
const ITERATIONS: u32 = 1_000_000;

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![WorkloadCase::new("acls", format!("acls-{MANY_ACLS}"), run_case)]
}

/// Builds an authorizer with `count` ACLs, spread over about 100 users. Half of the ACLs name a single topic, and the
/// other half name a topic prefix.
fn build_authorizer(count: usize) -> Authorizer {
    let acl = |at: usize| {
        let (name, pattern) = match at % 2 {
            0 => (format!("team-{}.topic-{at}", at % 97), PatternType::Literal),
            _ => (format!("team-{}", at % 97), PatternType::Prefixed),
        };
        Arc::new(Acl {
            resource_type: ResourceType::Topic,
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
fn time_authorize_ns(authorizer: &Authorizer) -> Result<f64, TestError> {
    let topics: Vec<String> = (0..FEW_ACLS).map(|at| format!("team-{}.topic-{at}", at % 97)).collect();
    let host = IpAddr::from([10, 0, 0, 1]);
    let (started, mut allowed) = (now(), 0_u32);
    for at in 0..ITERATIONS {
        let which = at as usize % FEW_ACLS;
        let user = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"][which];
        let action = Action {
            principal: Principal { principal_type: "User", name: user },
            host,
            operation: if which.is_multiple_of(3) { Operation::Read } else { Operation::Write },
            resource: Resource::topic(&topics[which]),
        };
        allowed += u32::from(authorizer.authorize(black_box(&action)).is_allowed);
    }
    let each = (now() - started).as_secs_f64() * 1e9 / f64::from(ITERATIONS);
    ensure(allowed == ITERATIONS, || format!("only {allowed} of {ITERATIONS} operations were allowed"))?;
    Ok(each)
}

fn run_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let (few, many) = (build_authorizer(FEW_ACLS), build_authorizer(MANY_ACLS));
    let mut results = BrokerResults::new(THALWEG);
    for _ in 0..lab.options.rounds {
        let measure = RoundMetrics::default().with(AUTHORIZE_TIME, time_authorize_ns(&few)?);
        results.add_round(measure.with(AUTHORIZE_TIME_MANY_ACLS, time_authorize_ns(&many)?));
    }
    let case = CaseDescription {
        workload: "acls",
        name: format!("acls-{MANY_ACLS}"),
        load: format!("authorizer checks of allowed writes and reads, with {FEW_ACLS} ACLs and with {MANY_ACLS}"),
        durability_description: "none: nothing is written",
    };
    Ok(case.into_case_results(vec![results]))
}
