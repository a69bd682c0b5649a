//! Replica reassignment and leader election. A plan is shown first, and executed only on request.

use crate::names;
use cli_common::options::Format;
use cli_common::output::{self, Failure};
use client::plan::{Move, Spot, balanced, drained};
use client::{Admin, Refused};
use serde_json::json;

/// The goal of a reassignment plan.
pub(super) enum ReassignmentGoal {
    /// Move all replicas off this broker.
    Drain(i32),
    /// Spread replicas and leaders evenly across brokers.
    Balance,
    /// Assign these replicas to one partition, or to all partitions of the topic if none is given.
    Place { topic: String, partition: Option<i32>, to: Vec<i32> },
}

/// Shows the plan, and executes it if `execute` is set.
pub(super) async fn plan(admin: &Admin, aim: &ReassignmentGoal, execute: bool, format: Format) -> Result<(), Failure> {
    let (spots, brokers) = admin.places().await?;
    let named = match aim {
        // A broker that was unregistered may still have replicas.
        ReassignmentGoal::Drain(node) if spots.iter().any(|spot| spot.replicas.contains(node)) => &[],
        ReassignmentGoal::Drain(node) => std::slice::from_ref(node),
        ReassignmentGoal::Balance => &[],
        ReassignmentGoal::Place { to, .. } => to.as_slice(),
    };
    names::brokers(&admin.describe_cluster().await?, named)?;
    let moves = match aim {
        ReassignmentGoal::Drain(node) => drained(&spots, &brokers, *node).map_err(Failure::said)?,
        ReassignmentGoal::Balance => balanced(&spots, &brokers),
        ReassignmentGoal::Place { topic, partition, to } => placed(&spots, topic, *partition, to)?,
    };
    show(&moves, format)?;
    if moves.is_empty() || !execute {
        return Ok(());
    }
    let wanted: Vec<_> = moves.into_iter().map(|one| (one.from.topic, one.from.partition, Some(one.to))).collect();
    tell_refused(admin.reassign(&wanted).await?)
}

fn placed(spots: &[Spot], topic: &str, partition: Option<i32>, to: &[i32]) -> Result<Vec<Move>, Failure> {
    if let Some((_, twice)) = to.iter().enumerate().find(|(at, broker)| to[..*at].contains(broker)) {
        return Err(Failure::said(format!(
            "--to lists broker {twice} twice: each replica must be on a different broker"
        )));
    }
    let is_asked = |spot: &&Spot| spot.topic == topic && partition.is_none_or(|partition| partition == spot.partition);
    let asked: Vec<&Spot> = spots.iter().filter(is_asked).collect();
    if asked.is_empty() {
        let what =
            partition.map_or_else(|| format!("topic {topic}"), |partition| format!("partition {topic}-{partition}"));
        return Err(Failure::said(format!("there is no {what}")));
    }
    let changed = asked.into_iter().filter(|spot| spot.replicas != to);
    Ok(changed.map(|spot| Move { from: spot.clone(), to: to.to_vec() }).collect())
}

fn show(moves: &[Move], format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return moves.iter().try_for_each(|one| {
            let Spot { topic, partition, replicas } = &one.from;
            output::json(&json!({"topic": topic, "partition": partition, "from": replicas, "to": one.to}))
        });
    }
    if moves.is_empty() {
        return output::line("nothing has to move");
    }
    let ids = |nodes: &[i32]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let row = |one: &Move| {
        let is_copied = one.to.iter().any(|node| !one.from.replicas.contains(node));
        let cost = if is_copied { "copies" } else { "leader only" };
        vec![
            one.from.topic.clone(),
            one.from.partition.to_string(),
            ids(&one.from.replicas),
            ids(&one.to),
            cost.to_owned(),
        ]
    };
    output::table(&["TOPIC", "PARTITION", "REPLICAS", "WILL BE", "COST"], &moves.iter().map(row).collect::<Vec<_>>())
}

/// Shows or cancels the reassignments in progress.
pub(super) async fn progress(admin: &Admin, cancel: bool, format: Format) -> Result<(), Failure> {
    let moves = admin.reassignments().await?;
    if cancel {
        let all: Vec<_> = moves.iter().map(|one| (one.topic.clone(), one.partition, None)).collect();
        if !all.is_empty() {
            tell_refused(admin.reassign(&all).await?)?;
        }
        return output::line(format_args!("{} moves are cancelled", all.len()));
    }
    if format == Format::Json {
        return moves.iter().try_for_each(|one| {
            output::json(&json!({
                "topic": one.topic, "partition": one.partition, "replicas": one.replicas, "adding": one.adding, "removing": one.removing,
            }))
        });
    }
    if moves.is_empty() {
        return output::line("nothing is being moved");
    }
    let ids = |nodes: &[i32]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let row = |one: &client::Reassignment| {
        vec![one.topic.clone(), one.partition.to_string(), ids(&one.replicas), ids(&one.adding), ids(&one.removing)]
    };
    output::table(&["TOPIC", "PARTITION", "REPLICAS", "COPYING", "LEAVING"], &moves.iter().map(row).collect::<Vec<_>>())
}

/// Elects leaders for one partition, one topic or all partitions.
pub(super) async fn elect(
    admin: &Admin,
    topic: Option<String>,
    partition: Option<i32>,
    unclean: bool,
) -> Result<(), Failure> {
    let named = match (topic, partition) {
        (None, _) => None,
        (Some(topic), Some(partition)) => Some(vec![(topic, partition)]),
        (Some(topic), None) => {
            let described = names::topic(admin, &topic).await?;
            Some(described.partitions.iter().map(|partition| (topic.clone(), partition.partition)).collect())
        }
    };
    tell_refused(admin.elect_leaders(named.as_deref(), unclean).await?)?;
    output::line("every eligible partition now has the leader you requested")
}

fn tell_refused(refused: Vec<Refused>) -> Result<(), Failure> {
    let Some(first) = refused.first() else { return Ok(()) };
    let others = if refused.len() > 1 { format!(", and {} others", refused.len() - 1) } else { String::new() };
    Err(Failure::said(format!("{}{others}", first.error)))
}
