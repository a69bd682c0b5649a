//! Consistency checks between group configs, the same ones that Kafka performs at startup. Each value must be within
//! its configured minimum and maximum, and the session timeout must be longer than the heartbeat interval.

/// Checks the configs of all group types. `number` returns a config's effective value if it is numeric.
pub(crate) fn check_group_config_bounds(
    number: &dyn Fn(&str) -> Option<i64>,
    errors: &mut Vec<String>,
) {
    let mut require = |low: &str, high: &str, strictly: bool| {
        let Some((is, at_most)) = number(low).zip(number(high)) else {
            return;
        };
        if is > at_most || (strictly && is == at_most) {
            let relation = if strictly { "less than" } else { "at most" };
            errors.push(format!(
                "{low} is {is}, but must be {relation} {high}, which is {at_most}"
            ));
        }
    };
    for row in crate::node::NODE_CONFIG_DEFS {
        let Some((kind, suffix)) = row
            .name
            .strip_prefix("group.")
            .and_then(|rest| rest.split_once(".min."))
        else {
            continue;
        };
        let (value_key, max) = (
            format!("group.{kind}.{suffix}"),
            format!("group.{kind}.max.{suffix}"),
        );
        require(row.name, &max, false);
        require(row.name, &value_key, false);
        require(&value_key, &max, false);
    }
    for kind in ["consumer", "share", "streams"] {
        require(
            &format!("group.{kind}.heartbeat.interval.ms"),
            &format!("group.{kind}.session.timeout.ms"),
            true,
        );
    }
    require(
        "group.streams.num.standby.replicas",
        "group.streams.max.standby.replicas",
        false,
    );
}
