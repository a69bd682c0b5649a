//! The settings of a mirror. Their names follow KIP-1279 where it has one.

use crate::repartition_topics::REPARTITION_TOPIC_PATTERNS;
use crate::{AclFence, list_items};
use regex::{Regex, RegexSet};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use types::ConfigError;

/// The settings of a mirror other than the client security settings, with their defaults.
pub const MIRROR_SETTINGS: [(&str, &str); 24] = [
    ("bootstrap.servers", ""),
    ("topics.include", ".*"),
    ("topics.exclude", "__.*,_confluent.*,_redpanda.*"),
    ("groups.include", ".*"),
    ("groups.exclude", ""),
    ("acls.include", ".*"),
    ("acls.exclude", "cluster:.*,user:.*,delegation-token:.*"),
    (AclFence::SETTING, ""),
    ("quotas.include", ".*"),
    ("quotas.exclude", ""),
    ("group.properties.exclude", ""),
    ("topic.properties.exclude", ""),
    ("replication.factor", "-1"),
    ("failback", "false"),
    ("truncation.max.records", "10000"),
    (SET_ASIDE_SETTING, "true"),
    ("standby.retention.ms", "0"),
    ("standby.retention.include", ".*"),
    ("standby.retention.exclude", REPARTITION_TOPIC_PATTERNS),
    ("mirror.replication.throttled.rate", "-1"),
    ("mirror.num.replica.fetchers", "1"),
    ("sync.interval.ms", "1000"),
    ("request.timeout.ms", "10000"),
    ("differences.accepted", ""),
];

/// The setting that decides whether a mirror keeps a copy of the records that it removes.
pub const SET_ASIDE_SETTING: &str = "set.aside.enable";

/// The client security settings whose values must come from a config provider.
const SECRET_SETTINGS: [&str; 6] = [
    "sasl.jaas.config",
    "sasl.oauthbearer.client.credentials.client.secret",
    "ssl.key.password",
    "ssl.keystore.key",
    "ssl.keystore.password",
    "ssl.truststore.password",
];

const OTHER_SECURITY_SETTINGS: [&str; 17] = [
    "sasl.kerberos.service.name",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.mechanism",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.scope",
    TOKEN_ENDPOINT,
    "security.protocol",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.type",
];
const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";

/// The topic configs that describe the cluster rather than the records. A mirror leaves them to the destination.
const LOCAL_TOPIC_CONFIGS: &str = r"min\.insync\.replicas,unclean\..*,.*\.throttled\.replicas,durability,flush\..*,
    preallocate,remote\..*,local\.retention\..*,thalweg\.mirror\..*,thalweg\.remote\..*";
/// The topics that hold the state of one cluster, whatever the patterns say.
const LOCAL_TOPICS: &str =
    "__consumer_offsets,__transaction_state,__share_group_state,__remote_log_metadata,
    __cluster_metadata,__thalweg.*,_thalweg_sql_status";
/// The topic that stores the streams, tables, views and persistent queries of Thalweg SQL.
pub const SQL_CATALOG_TOPIC: &str = "_thalweg_sql";

/// Selects names by regular expressions that match the whole name. An exclusion takes precedence.
#[derive(Clone, Debug)]
pub struct NameFilter {
    include: RegexSet,
    exclude: RegexSet,
}

impl NameFilter {
    /// Returns whether `name` is included and not excluded.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.include.is_match(name) && !self.exclude.is_match(name)
    }

    /// Returns whether the filter has no include pattern, and so selects nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.include.is_empty()
    }
}

/// The retention of a standby that keeps records for longer than its source.
#[derive(Clone, Debug)]
pub struct StandbyRetention {
    topics: NameFilter,
    /// -1 means no limit.
    ms: i64,
}

/// The validated settings of a mirror.
#[derive(Clone, Debug)]
pub struct MirrorConfig {
    /// The source's bootstrap addresses, as `host:port,host:port`.
    pub bootstrap_servers: String,
    /// The client security settings, with unresolved placeholders.
    pub security: BTreeMap<String, String>,
    /// The topics to mirror.
    pub topics: NameFilter,
    /// Whether `topics.include` lists [`SQL_CATALOG_TOPIC`] by its name, instead of only matching it with a pattern.
    pub names_sql_catalog: bool,
    /// The groups whose offsets are copied.
    pub groups: NameFilter,
    /// The ACLs to copy, matched as `resource-type:name`.
    pub acls: NameFilter,
    /// The topics whose ACLs the operator wants frozen for a cutover.
    pub acl_fence: AclFence,
    /// The quotas to copy, matched as `entity-type:name`.
    pub quotas: NameFilter,
    /// The group configs that follow the source.
    pub group_configs: NameFilter,
    /// The topic configs that follow the source.
    pub topic_configs: NameFilter,
    /// The topic configs that the user has not excluded. Of these, the tiered storage configs are copied once.
    pub initial_topic_configs: NameFilter,
    /// The replication factor of new topics, or `None` to derive it from the source.
    pub replication_factor: Option<i16>,
    /// Whether the mirror takes over existing topics that share their history with the source.
    pub is_failback: bool,
    /// Whether a failback may also take over topics that this cluster made writable after the source did.
    pub discards_cutover: bool,
    /// The most offsets that a partition removes by itself because the source has lost them.
    pub max_truncated_records: i64,
    /// Whether the records that the mirror removes are set aside first.
    pub sets_records_aside: bool,
    /// The retention that topics have here even if the source's is shorter.
    pub standby_retention: Option<StandbyRetention>,
    /// The most bytes per second that each broker fetches for this mirror.
    pub throttled_rate: Option<u64>,
    /// The number of connections from each broker to each source broker.
    pub fetchers: usize,
    /// The time between two checks for new topics and group offsets.
    pub sync_interval: Duration,
    /// How long a request to the source may make no progress.
    pub request_timeout: Duration,
    /// The differences that neither fail a verification nor block a promotion, matched as `check:name`.
    pub accepted_differences: NameFilter,
}

impl MirrorConfig {
    /// Validates a mirror's settings.
    ///
    /// # Errors
    ///
    /// Fails on an unknown setting, an invalid value or a literal secret. The message never contains a secret.
    pub fn parse(settings: &BTreeMap<String, String>) -> Result<MirrorConfig, ConfigError> {
        for (name, value) in settings {
            check_setting(name, value)?;
        }

        let values = SettingValues(settings);
        if values.text("bootstrap.servers").is_empty() {
            return Err("a mirror needs the source's address in bootstrap.servers".into());
        }
        values.check_security_settings_apply()?;

        let mut security = settings.clone();
        security.retain(|name, _| is_security_setting(name));

        Ok(MirrorConfig {
            bootstrap_servers: values.text("bootstrap.servers").to_owned(),
            security,
            topics: values.filter("topics", LOCAL_TOPICS)?,
            names_sql_catalog: list_items(values.text("topics.include"))
                .any(|pattern| pattern == SQL_CATALOG_TOPIC),
            groups: values.filter("groups", "")?,
            acls: values.filter("acls", "")?,
            acl_fence: AclFence::parse(values.text(AclFence::SETTING))?,
            quotas: values.filter("quotas", "")?,
            group_configs: values.filter("group.properties", "")?,
            topic_configs: values.filter("topic.properties", LOCAL_TOPIC_CONFIGS)?,
            // Unlike `topic_configs`, this filter leaves out only what the user has excluded, because the tiered
            // storage configs are copied once although they do not follow the source.
            initial_topic_configs: values.filter("topic.properties", "")?,
            replication_factor: values
                .optional_number("replication.factor", i16::MAX.into())?
                .map(|factor| factor as i16),
            is_failback: values.is_failback()?,
            discards_cutover: values.text("failback") == "discard-cutover",
            max_truncated_records: values.number("truncation.max.records", 0..=i64::MAX)?,
            sets_records_aside: values.sets_records_aside()?,
            standby_retention: values.standby_retention()?,
            throttled_rate: values
                .optional_number("mirror.replication.throttled.rate", i64::MAX)?
                .map(i64::unsigned_abs),
            fetchers: values.number("mirror.num.replica.fetchers", 1..=32)? as usize,
            sync_interval: values.duration("sync.interval.ms", 10..=300_000)?,
            request_timeout: values.duration("request.timeout.ms", 100..=600_000)?,
            accepted_differences: NameFilter {
                include: values.patterns("differences.accepted", "")?,
                exclude: RegexSet::empty(),
            },
        })
    }

    /// Returns the least `retention.ms` that `topic` has on this cluster, where -1 means no limit. Returns `None` if
    /// the topic follows the source's retention and deletions.
    #[must_use]
    pub fn standby_retention_ms(&self, topic: &str) -> Option<i64> {
        let retention = self.standby_retention.as_ref()?;
        retention.topics.matches(topic).then_some(retention.ms)
    }
}

/// Returns [`MirrorConfig::sets_records_aside`] without the cost of parsing all `settings`.
#[must_use]
pub fn sets_records_aside(settings: &BTreeMap<String, String>) -> bool {
    SettingValues(settings).text(SET_ASIDE_SETTING) != "false"
}

/// Returns whether the topics of a mirror with these `settings` have the source's retention, as opposed to one that
/// the operator has chosen for this cluster. It avoids the cost of parsing all settings.
#[must_use]
pub fn has_source_retention(settings: &BTreeMap<String, String>) -> bool {
    let values = SettingValues(settings);

    if values
        .get("standby.retention.ms")
        .is_some_and(|ms| ms != "0")
    {
        return false;
    }
    if values.text("topic.properties.exclude").is_empty() {
        return true;
    }

    let excluded = values.patterns("topic.properties.exclude", "");
    excluded.is_ok_and(|set| !set.is_match("retention.ms") && !set.is_match("retention.bytes"))
}

/// Returns whether the value of a mirror's setting must never be shown.
#[must_use]
pub fn is_secret_mirror_setting(name: &str) -> bool {
    SECRET_SETTINGS.contains(&name)
}

/// Returns whether a mirror has a setting with this name.
#[must_use]
pub fn is_mirror_setting(name: &str) -> bool {
    is_security_setting(name) || MIRROR_SETTINGS.iter().any(|(known, _)| *known == name)
}

fn is_security_setting(name: &str) -> bool {
    is_secret_mirror_setting(name) || OTHER_SECURITY_SETTINGS.contains(&name)
}

/// Checks that a setting is known, and that exactly the secrets use placeholders.
fn check_setting(name: &str, value: &str) -> Result<(), ConfigError> {
    let invalid = |reason: &str| Err(format!("{} {reason}", name.escape_debug()).into());

    if !is_mirror_setting(name) {
        return invalid("is not a setting of a mirror");
    }

    let is_secret = is_secret_mirror_setting(name);
    if is_secret && has_literal_secret(name, value) {
        return invalid(
            "contains a secret, which would be stored in the cluster metadata. Use a placeholder such as \
             ${file:/etc/thalweg/source.properties:password}, with a provider from the brokers' config.providers",
        );
    }

    // Error messages quote the other settings, and would reveal what the placeholder resolves to.
    if !is_secret && value.contains("${") {
        return invalid("cannot contain a placeholder; only secrets can");
    }

    // A `file:` URL would send any of the broker's files to the source.
    let is_http_url = value.starts_with("https://") || value.starts_with("http://");
    if name == TOKEN_ENDPOINT && !is_http_url {
        return invalid("must be an HTTPS or HTTP URL");
    }

    Ok(())
}

fn has_literal_secret(name: &str, value: &str) -> bool {
    let is_placeholder = |text: &str| text.trim_start().starts_with("${");
    if name != "sasl.jaas.config" {
        return !is_placeholder(value);
    }

    let option = Regex::new(r#"(?i)(password|secret)\s*=\s*["']?"#).expect("the pattern is valid");
    option
        .find_iter(value)
        .any(|found| !is_placeholder(&value[found.end()..]))
}

struct SettingValues<'a>(&'a BTreeMap<String, String>);

impl SettingValues<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let default = || {
            MIRROR_SETTINGS
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, default)| *default)
        };
        self.0.get(name).map(|value| value.trim()).or_else(default)
    }

    fn text(&self, name: &str) -> &str {
        self.get(name).expect("the setting is in the table")
    }

    fn number(&self, name: &str, range: RangeInclusive<i64>) -> Result<i64, ConfigError> {
        let text = self.text(name);

        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(number),
            _ => {
                let (min, max) = range.into_inner();
                Err(format!("{name} is {text}: expected a number from {min} to {max}").into())
            }
        }
    }

    /// Returns a number from 1 to `max`, or `None` for -1.
    fn optional_number(&self, name: &str, max: i64) -> Result<Option<i64>, ConfigError> {
        if self.text(name) == "-1" {
            return Ok(None);
        }

        self.number(name, 1..=max).map(Some)
    }

    fn duration(&self, name: &str, range_ms: RangeInclusive<i64>) -> Result<Duration, ConfigError> {
        let ms = self.number(name, range_ms)?;
        Ok(Duration::from_millis(ms.unsigned_abs()))
    }

    fn is_failback(&self) -> Result<bool, ConfigError> {
        match self.text("failback") {
            "false" => Ok(false),
            "true" | "discard-cutover" => Ok(true),
            _ => Err("failback must be true, false or discard-cutover".into()),
        }
    }

    fn sets_records_aside(&self) -> Result<bool, ConfigError> {
        match self.text(SET_ASIDE_SETTING) {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(format!("{SET_ASIDE_SETTING} must be true or false").into()),
        }
    }

    /// Rejects a TLS or SASL setting that the security protocol does not use.
    fn check_security_settings_apply(&self) -> Result<(), ConfigError> {
        let protocol = self
            .get("security.protocol")
            .unwrap_or("PLAINTEXT")
            .to_ascii_uppercase();
        let uses_sasl = protocol.starts_with("SASL");
        // The token endpoint of OAUTHBEARER uses the TLS settings too.
        let uses_tls = protocol.ends_with("SSL") || self.0.contains_key(TOKEN_ENDPOINT);

        for name in self.0.keys() {
            let is_unused = (name.starts_with("ssl.") && !uses_tls)
                || (name.starts_with("sasl.") && !uses_sasl);
            if is_unused {
                return Err(
                    format!("{name} has no effect with security.protocol={protocol}").into(),
                );
            }
        }

        Ok(())
    }

    fn standby_retention(&self) -> Result<Option<StandbyRetention>, ConfigError> {
        let ms = self.number("standby.retention.ms", -1..=i64::MAX)?;
        if ms != 0 {
            let topics = self.filter("standby.retention", "")?;
            return Ok(Some(StandbyRetention { topics, ms }));
        }

        for name in ["standby.retention.include", "standby.retention.exclude"] {
            if self.0.contains_key(name) {
                return Err(format!("{name} has no effect without standby.retention.ms").into());
            }
        }
        Ok(None)
    }

    fn filter(&self, prefix: &str, always_excluded: &str) -> Result<NameFilter, ConfigError> {
        Ok(NameFilter {
            include: self.patterns(&format!("{prefix}.include"), "")?,
            exclude: self.patterns(&format!("{prefix}.exclude"), always_excluded)?,
        })
    }

    /// Compiles the patterns of a setting, together with the `built_in` ones.
    fn patterns(&self, name: &str, built_in: &str) -> Result<RegexSet, ConfigError> {
        let patterns = list_items(self.get(name).unwrap_or(".*")).chain(list_items(built_in));

        let compiled = RegexSet::new(patterns.map(|pattern| format!("^(?s:{pattern})$")));
        compiled.map_err(|error| {
            format!("{name} must be a comma-separated list of regular expressions: {error}").into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::MirrorConfig;

    fn parse(name: &str, value: &str) -> Result<MirrorConfig, String> {
        let settings = [
            ("bootstrap.servers", "source:9092"),
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanism", "PLAIN"),
            (name, value),
        ];
        MirrorConfig::parse(
            &settings
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
        .map_err(|error| error.to_string())
    }

    #[test]
    fn patterns_match_whole_names_and_never_select_cluster_state() {
        let topics = parse("topics.exclude", "tmp-.*, a").unwrap().topics;
        let names = [
            "a",
            "ab",
            "tmp-1",
            "_schemas",
            "__mine",
            "__consumer_offsets",
            "__cluster_metadata",
        ];
        assert_eq!(
            names.map(|name| topics.matches(name)),
            [false, true, false, true, true, false, false]
        );
        assert!(parse("groups.include", "").unwrap().groups.is_empty());
    }

    #[test]
    fn sql_catalog_and_the_protection_of_its_topics_are_mirrored() {
        let by_pattern = parse("topics.include", ".*").unwrap();
        let by_name = parse("topics.include", ".*, _thalweg_sql").unwrap();

        assert!(by_pattern.topics.matches("_thalweg_sql"));
        assert!(!by_pattern.topics.matches("_thalweg_sql_status"));
        assert!(by_name.names_sql_catalog && !by_pattern.names_sql_catalog);

        let is_copied = |name| by_pattern.topic_configs.matches(name);
        assert!(is_copied(crate::DERIVED_FROM_CONFIG));
        assert!(!is_copied(crate::RestoreSource::CONFIG_NAME));
        assert!(!is_copied("thalweg.mirror.name"));
    }

    #[test]
    fn topics_have_the_retention_of_the_source_unless_the_operator_has_chosen_one() {
        let has_source_retention = |name: &str, value: &str| {
            super::has_source_retention(&[(name.to_owned(), value.to_owned())].into())
        };

        assert!(has_source_retention(
            "topic.properties.exclude",
            "segment.*"
        ));
        assert!(!has_source_retention("topic.properties.exclude", ".*bytes"));
        assert!(!has_source_retention("standby.retention.ms", "-1"));
    }

    #[test]
    fn standby_retention_is_off_by_default_and_skips_repartition_topics() {
        let default = parse("failback", "false").unwrap();
        assert_eq!(default.standby_retention_ms("orders"), None);

        let standby = parse("standby.retention.ms", "-1").unwrap();
        assert_eq!(standby.standby_retention_ms("orders"), Some(-1));
        for topic in [
            "app-1-repartition",
            "app-join-subscription-response-topic",
            "app-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic",
        ] {
            assert!(crate::is_repartition_topic(topic), "{topic}");
            assert_eq!(standby.standby_retention_ms(topic), None, "{topic}");
        }
    }

    #[test]
    fn secrets_must_be_placeholders() {
        parse(
            "sasl.jaas.config",
            r#"Module required username="a" password="${env:PASSWORD}";"#,
        )
        .unwrap();
        parse("ssl.key.password", "${env:PASSWORD}").unwrap();
        for (name, value) in [
            (
                "sasl.jaas.config",
                r#"Module required username="${env:A}" password = "hunter2";"#,
            ),
            ("ssl.key.password", "hunter2"),
        ] {
            let error = parse(name, value).unwrap_err();
            assert!(
                error.contains("contains a secret") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        for (name, value) in [
            ("bootstrap.servers", ""),
            ("bootstrap.servers", "${env:HOME}:9092"),
            ("topic.include", "a"),
            ("topics.include", "("),
            ("mirror.replication.throttled.rate", "0"),
            ("failback", "yes"),
            ("acls.fenced.topics", "orders-.*"),
            ("set.aside.enable", "no"),
            ("standby.retention.ms", "-2"),
            ("standby.retention.include", "orders"),
            ("security.protocol", "SSL"),
            ("sasl.oauthbearer.token.endpoint.url", "file:///token"),
        ] {
            assert!(parse(name, value).unwrap_err().contains(name), "{name}");
        }
    }
}
