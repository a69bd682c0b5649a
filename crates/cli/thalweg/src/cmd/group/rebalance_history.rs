//! Prints a group's rebalance history as reported by its coordinator: newest first, with moved partitions grouped into
//! ranges.

use cli_common::output::{self, Failure};
use cli_common::time::format_millis;
use client::GroupDescription;
use serde_json::Value;

/// Returns the rebalance history, newest first, or null if the coordinator keeps none.
pub(super) fn history_json(group: &GroupDescription) -> Result<Value, Failure> {
    let Some(json) = &group.rebalance_history else {
        return Ok(Value::Null);
    };

    let mut history: Value = serde_json::from_str(json).map_err(|error| {
        Failure::msg(format_args!(
            "the rebalance history from broker {} cannot be read: {error}",
            group.coordinator
        ))
    })?;

    if let Some(rebalances) = history.as_array_mut() {
        rebalances.reverse();
    }
    Ok(history)
}

/// Prints the rebalance history as text.
pub(super) fn print_history(group: &GroupDescription) -> Result<(), Failure> {
    history_lines(group)?
        .into_iter()
        .try_for_each(output::print_line)
}

fn history_lines(group: &GroupDescription) -> Result<Vec<String>, Failure> {
    let history = history_json(group)?;
    let coordinator = group.coordinator;

    let Some(rebalances) = history.as_array() else {
        let notice = format!(
            "the group coordinator (broker {coordinator}) keeps no rebalance history; Apache Kafka brokers do not have \
             this feature"
        );
        return Ok(vec![String::new(), notice]);
    };
    if rebalances.is_empty() {
        let notice =
            format!("no rebalance since broker {coordinator} became the group's coordinator");
        return Ok(vec![String::new(), notice]);
    }

    Ok(rebalances.iter().flat_map(rebalance_lines).collect())
}

/// Formats one rebalance: an empty line, a heading, its events, and the partitions that moved.
fn rebalance_lines(rebalance: &Value) -> Vec<String> {
    let mut lines = vec![String::new(), rebalance_heading(rebalance)];

    for event in rebalance["events"].as_array().into_iter().flatten() {
        let timestamp = format_millis(event["at_ms"].as_i64().unwrap_or(0));
        let (_date, time_of_day) = timestamp.split_once('T').unwrap_or_default();
        let description = event["description"].as_str().unwrap_or_default();
        let description = output::sanitize_for_terminal(description);
        lines.push(format!("  {time_of_day}  {description}"));
    }
    push_omitted_count(&mut lines, &rebalance["events_dropped"], "events");

    for (route, partitions) in moves_by_route(rebalance) {
        let topic = output::sanitize_for_terminal(route.topic);
        let from = output::sanitize_for_terminal(route.from);
        let to = output::sanitize_for_terminal(route.to);
        let partitions = output::format_ranges(&partitions);
        lines.push(format!("  {topic} {partitions}: {from} -> {to}"));
    }
    push_omitted_count(&mut lines, &rebalance["moves_dropped"], "moves");

    lines
}

fn rebalance_heading(rebalance: &Value) -> String {
    let started = format_millis(rebalance["started_ms"].as_i64().unwrap_or(0));
    let Some(duration_ms) = rebalance["took_ms"].as_u64() else {
        return format!("{started}  rebalance in progress");
    };

    let generation = rebalance["generation"].as_i64().unwrap_or(0);
    let members = output::format_count(rebalance["members"].as_i64().unwrap_or(0), "member");
    if rebalance["is_rebalance"] == false {
        format!("{started}  no rebalance, generation {generation} continues with {members}")
    } else {
        format!(
            "{started}  rebalance to generation {generation} with {members}, took {duration_ms} ms"
        )
    }
}

/// The topic of a moved partition, with its previous and its new owner.
#[derive(PartialEq)]
struct MoveRoute<'a> {
    topic: &'a str,
    from: &'a str,
    to: &'a str,
}

/// Groups moved partitions by topic, previous owner and new owner, in order of first appearance.
fn moves_by_route(rebalance: &Value) -> Vec<(MoveRoute<'_>, Vec<i32>)> {
    let mut moves: Vec<(MoveRoute<'_>, Vec<i32>)> = Vec::new();
    for entry in rebalance["moves"].as_array().into_iter().flatten() {
        let partition = entry["partition"].as_i64();
        let partition = partition
            .and_then(|partition| i32::try_from(partition).ok())
            .unwrap_or(-1);
        let route = MoveRoute {
            topic: entry["topic"].as_str().unwrap_or_default(),
            from: entry["from"].as_str().unwrap_or("nobody"),
            to: entry["to"].as_str().unwrap_or("nobody"),
        };

        match moves.iter_mut().find(|(existing, _)| *existing == route) {
            Some((_, partitions)) => partitions.push(partition),
            None => moves.push((route, vec![partition])),
        }
    }
    moves
}

fn push_omitted_count(lines: &mut Vec<String>, count: &Value, label: &str) {
    let count = count.as_i64().unwrap_or(0);
    if count > 0 {
        lines.push(format!("  and {count} more {label}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_with_history(history: Option<&str>) -> GroupDescription {
        GroupDescription {
            id: "g".to_owned(),
            group_type: "classic",
            state: "Stable".to_owned(),
            assignor: "range".to_owned(),
            epoch: None,
            coordinator: 1,
            members: Vec::new(),
            rebalance_history: history.map(str::to_owned),
            lag: None,
        }
    }

    #[test]
    fn rebalance_history_is_formatted_newest_first() {
        let json = r#"[{"started_ms":0,"ended_ms":20,"took_ms":20,"generation":3,"members":2,
            "events":[{"at_ms":5,"description":"b joins"}],"events_dropped":2,
            "moves":[{"topic":"t","partition":1,"from":null,"to":"b"},{"topic":"t","partition":3,"from":"a","to":"b"},
            {"topic":"t","partition":2,"from":null,"to":"b"}],"moves_dropped":0},
            {"started_ms":0,"ended_ms":null,"took_ms":null,"generation":-1,"members":0,"events":[],"events_dropped":0,"moves":[],
            "moves_dropped":0},
            {"started_ms":0,"ended_ms":0,"took_ms":0,"is_rebalance":false,"generation":3,"members":2,"events":[],"events_dropped":0,
            "moves":[],"moves_dropped":0}]"#;
        let actual =
            history_lines(&group_with_history(Some(json))).expect("the history should parse");
        let expected = [
            "",
            "1970-01-01T00:00:00.000Z  no rebalance, generation 3 continues with 2 members",
            "",
            "1970-01-01T00:00:00.000Z  rebalance in progress",
            "",
            "1970-01-01T00:00:00.000Z  rebalance to generation 3 with 2 members, took 20 ms",
            "  00:00:00.005Z  b joins",
            "  and 2 more events",
            "  t 1-2: nobody -> b",
            "  t 3: a -> b",
        ];
        assert_eq!(actual, expected);
    }

    #[test]
    fn control_characters_from_clients_are_escaped() {
        let json = r#"[{"started_ms":0,"ended_ms":0,"took_ms":0,"generation":1,"members":1,"events":[{"at_ms":0,
            "description":"b joins; its reason: \u001b[2J\n00:00:00.000Z  forged \u202eback"}],"events_dropped":0,
            "moves":[{"topic":"t","partition":0,"from":null,"to":"b\r"}],"moves_dropped":0}]"#;
        let actual =
            history_lines(&group_with_history(Some(json))).expect("the history should parse");
        let expected =
            r"  00:00:00.000Z  b joins; its reason: \u{1b}[2J\n00:00:00.000Z  forged \u{202e}back";
        assert_eq!(actual[2..], [expected, r"  t 0: nobody -> b\r"]);
    }

    #[test]
    fn missing_rebalance_history_is_not_an_error() {
        assert!(
            history_lines(&group_with_history(None))
                .expect("a missing history should not be an error")[1]
                .contains("keeps no rebalance history")
        );
        assert!(
            history_lines(&group_with_history(Some("[]")))
                .expect("a missing history should not be an error")[1]
                .contains("no rebalance since")
        );
        assert!(history_lines(&group_with_history(Some("{"))).is_err());
    }
}
