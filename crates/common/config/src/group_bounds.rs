//! Consistency checks between group configs, the same ones that Kafka performs at startup. Each value must be within
//! its configured minimum and maximum, and the session timeout must be longer than the heartbeat interval.

/// Checks the configs of all group types. `number` returns a config's effective value if it is numeric.
pub(crate) fn check_group_config_bounds(
    number: &dyn Fn(&str) -> Option<i64>,
    errors: &mut Vec<String>,
) {
    let mut checker = BoundsChecker { number, errors };

    for row in crate::node::NODE_CONFIG_DEFS {
        let Some(name) = row.name.strip_prefix("group.") else {
            continue;
        };
        let Some((group_type, suffix)) = name.split_once(".min.") else {
            continue;
        };

        let min = row.name;
        let value = format!("group.{group_type}.{suffix}");
        let max = format!("group.{group_type}.max.{suffix}");
        checker.require(min, Relation::AtMost, &max);
        checker.require(min, Relation::AtMost, &value);
        checker.require(&value, Relation::AtMost, &max);
    }

    for group_type in ["consumer", "share", "streams"] {
        let heartbeat_interval = format!("group.{group_type}.heartbeat.interval.ms");
        let session_timeout = format!("group.{group_type}.session.timeout.ms");
        checker.require(&heartbeat_interval, Relation::LessThan, &session_timeout);
    }

    checker.require(
        "group.streams.num.standby.replicas",
        Relation::AtMost,
        "group.streams.max.standby.replicas",
    );
}

#[derive(Clone, Copy)]
enum Relation {
    AtMost,
    LessThan,
}

struct BoundsChecker<'a> {
    number: &'a dyn Fn(&str) -> Option<i64>,
    errors: &'a mut Vec<String>,
}

impl BoundsChecker<'_> {
    /// Adds an error if the configs `low_name` and `high_name` are both numbers and do not satisfy `relation`.
    fn require(&mut self, low_name: &str, relation: Relation, high_name: &str) {
        let (Some(low), Some(high)) = ((self.number)(low_name), (self.number)(high_name)) else {
            return;
        };

        let expected = match relation {
            Relation::AtMost if low > high => "at most",
            Relation::LessThan if low >= high => "less than",
            Relation::AtMost | Relation::LessThan => return,
        };
        self.errors.push(format!(
            "{low_name} is {low}, but must be {expected} {high_name}, which is {high}"
        ));
    }
}
