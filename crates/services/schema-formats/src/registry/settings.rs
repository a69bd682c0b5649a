//! Configs and modes: of a subject, of its context, or of all, the nearest one counting.

use super::compatibility::Level;
use super::metadata::Metadata;
use super::record::Key;
use super::state::State;
use super::{Decision, Refusal, subject};
use serde_json::{Map, Value as Json, json};
use std::sync::Arc;

/// The configs that are kept, in the order in which they are written. Those of rules are not: a rule that is kept and
/// not followed would deceive the user who set it.
const NAMES: [&str; 6] =
    ["alias", "normalize", "compatibilityLevel", "compatibilityGroup", "defaultMetadata", "overrideMetadata"];
const LEVEL: &str = "compatibilityLevel";

/// The changes that a subject allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Everything but import.
    ReadWrite,
    /// Nothing is registered or deleted.
    ReadOnly,
    /// The same, and subjects cannot differ.
    ReadOnlyOverride,
    /// Schemas are registered with the ids that they have elsewhere.
    Import,
    /// Another registry is the one to write to.
    Forward,
}

impl Mode {
    const ALL: [Mode; 5] = [Mode::ReadWrite, Mode::ReadOnly, Mode::ReadOnlyOverride, Mode::Import, Mode::Forward];

    /// As the REST API has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mode::ReadWrite => "READWRITE",
            Mode::ReadOnly => "READONLY",
            Mode::ReadOnlyOverride => "READONLY_OVERRIDE",
            Mode::Import => "IMPORT",
            Mode::Forward => "FORWARD",
        }
    }

    /// The mode of this name, in letters of any size.
    #[must_use]
    pub fn parse(name: &str) -> Option<Mode> {
        Mode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}

/// Configs of one level, each only if it is set there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Config(Map<String, Json>);

impl Config {
    /// As the topic has them.
    pub(super) fn from_kept(value: &Json) -> Config {
        let known = |name: &&str| value.get(*name).filter(|value| !value.is_null()).cloned();
        Config(NAMES.iter().filter_map(|name| Some(((*name).to_owned(), known(name)?))).collect())
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    pub(super) fn level(&self) -> Option<Level> {
        self.text(LEVEL).and_then(Level::parse)
    }

    pub(super) fn group(&self) -> Option<&str> {
        self.text("compatibilityGroup")
    }

    /// As an answer to a request that changed them, where the level has another name.
    fn echo(&self) -> Json {
        let rename = |(name, value): (&String, &Json)| {
            (if name == LEVEL { "compatibility".to_owned() } else { name.clone() }, value.clone())
        };
        Json::Object(self.0.iter().map(rename).collect())
    }
}

/// The names of the levels that count for a subject, the nearest first.
fn levels(name: Option<&str>) -> Vec<String> {
    let context = name.map(subject::context_of).and_then(subject::level_of);
    let mut levels: Vec<String> = name.map(str::to_owned).into_iter().chain(context).collect();
    levels.dedup();
    levels.push(String::new());
    levels
}

impl State {
    /// The nearest config that says something, for a subject or for all.
    fn nearest<T>(&self, name: Option<&str>, pick: impl Fn(&Config) -> Option<T>) -> Option<T> {
        levels(name).iter().find_map(|level| self.configs.get(level.as_str()).and_then(|config| pick(config)))
    }

    /// How compatible the versions of a subject have to be.
    #[must_use]
    pub fn level(&self, subject: Option<&str>) -> Level {
        self.nearest(subject, Config::level).unwrap_or(Level::Backward)
    }

    pub(super) fn group(&self, subject: &str) -> Option<String> {
        self.nearest(Some(subject), |config| config.group().map(str::to_owned))
    }

    pub(super) fn is_normalized(&self, subject: &str) -> bool {
        self.nearest(Some(subject), |config| config.0.get("normalize").and_then(Json::as_bool)).unwrap_or(false)
    }

    /// The metadata that a schema gets: defaults, then its own, then what always counts.
    pub(super) fn merged_metadata(&self, subject: &str, own: Option<&Metadata>) -> Option<Metadata> {
        let of = |name: &str| self.nearest(Some(subject), |config| config.0.get(name).and_then(Metadata::from_json));
        let merged = of("defaultMetadata").unwrap_or_default().merged(own).merged(of("overrideMetadata").as_ref());
        (merged != Metadata::default()).then_some(merged)
    }

    /// The subject that a name means: its own, or the one that it is an alias of.
    #[must_use]
    pub fn resolve(&self, name: &str) -> String {
        let name = subject::kept(name);
        match self.configs.get(name.as_str()).and_then(|config| config.text("alias")) {
            Some(alias) => subject::in_context(subject::context_of(&name), alias),
            None => name,
        }
    }

    /// The mode that counts for a subject, or for all.
    #[must_use]
    pub fn mode(&self, subject: Option<&str>) -> Mode {
        let set = |name: &String| self.modes.get(name.as_str()).copied();
        if let Some(Mode::ReadOnlyOverride) = set(&String::new()) {
            return Mode::ReadOnlyOverride;
        }
        levels(subject).iter().find_map(set).unwrap_or(Mode::ReadWrite)
    }

    /// The configs of a subject, of a context or of all, as JSON.
    ///
    /// # Errors
    /// When a subject has none, unless those of the level above are asked for.
    pub fn config_json(&self, subject: Option<&str>, default_to_global: bool) -> Result<Json, Refusal> {
        let own = self.configs.get(subject.unwrap_or_default());
        let Some(name) = subject.filter(|_| own.is_none() && !default_to_global) else {
            let mut config = own.map(|config| config.0.clone()).unwrap_or_default();
            config.entry(LEVEL).or_insert_with(|| json!(self.level(subject).name()));
            return Ok(Json::Object(config));
        };
        let why = format!("Subject '{name}' does not have subject-level compatibility configured");
        Err(Refusal::new(40408, why))
    }

    /// The mode of a subject, of a context or of all, as JSON.
    ///
    /// # Errors
    /// When a subject has none, unless that of the level above is asked for.
    pub fn mode_json(&self, subject: Option<&str>, default_to_global: bool) -> Result<Json, Refusal> {
        match subject {
            Some(name) if !default_to_global && !self.modes.contains_key(name) => {
                Err(Refusal::new(40409, format!("Subject '{name}' does not have subject-level mode configured")))
            }
            _ => Ok(json!({"mode": self.mode(subject).name()})),
        }
    }

    pub(super) fn set_config(&self, subject: Option<&str>, given: &Map<String, Json>) -> Result<Decision, Refusal> {
        let mut config = self.configs.get(subject.unwrap_or_default()).map(|known| known.0.clone()).unwrap_or_default();
        for (name, value) in given {
            let name = if name == "compatibility" { LEVEL } else { name.as_str() };
            if !NAMES.contains(&name) || value.is_null() {
                continue;
            }
            let value = match name {
                LEVEL => json!(value.as_str().and_then(Level::parse).ok_or_else(Level::unknown)?.name()),
                "normalize" => json!(value.as_bool().unwrap_or(false)),
                _ => value.clone(),
            };
            config.insert(name.to_owned(), value);
        }
        let config = Config::from_kept(&Json::Object(config));
        let record = Key::Config { subject: subject.map(str::to_owned) }.with_settings(subject, config.0.clone());
        Ok(Decision { records: vec![record], reply: config.echo() })
    }

    pub(super) fn delete_config(&self, subject: Option<&str>) -> Result<Decision, Refusal> {
        let known = self.configs.get(subject.unwrap_or_default());
        let known = match (known, subject) {
            (None, Some(subject)) => return Err(Refusal::no_subject(subject)),
            (known, _) => known.map(Arc::clone).unwrap_or_default(),
        };
        let mut reply = known.0.clone();
        reply.entry(LEVEL).or_insert_with(|| json!(self.level(subject).name()));
        let record = Key::Config { subject: subject.map(str::to_owned) }.removed();
        Ok(Decision { records: vec![record], reply: Json::Object(reply) })
    }

    pub(super) fn set_mode(&self, name: Option<&str>, mode: &str, force: bool) -> Result<Decision, Refusal> {
        let mode = Mode::parse(mode).ok_or_else(|| {
            Refusal::new(42204, "Invalid mode. Valid values are READWRITE, READONLY, IMPORT and FORWARD.")
        })?;
        let mut records = Vec::new();
        if mode == Mode::Import && !force && self.mode(name) != Mode::Import {
            let is_meant = |subject: &str| match name {
                None => true,
                Some(name) if subject::split(name).1.is_empty() => {
                    subject::context_of(subject) == subject::context_of(name)
                }
                Some(name) => subject == name,
            };
            if self.subjects.keys().any(|subject| is_meant(subject) && self.live(subject).next().is_some()) {
                return Err(Refusal::new(42205, "Cannot import since found existing subjects"));
            }
            // Deleted versions would stand in the way of the numbers that are imported.
            if let Some(subject) = name {
                let key = Key::ClearSubject { subject: subject.to_owned() };
                records.push(key.with_settings(name, Map::new()));
            }
        }
        let value = Map::from_iter([("mode".to_owned(), json!(mode.name()))]);
        records.push(Key::Mode { subject: name.map(str::to_owned) }.with_settings(name, value));
        Ok(Decision { records, reply: json!({"mode": mode.name()}) })
    }

    pub(super) fn delete_mode(&self, subject: Option<&str>) -> Result<Decision, Refusal> {
        let known = match (self.modes.get(subject.unwrap_or_default()), subject) {
            (None, Some(subject)) => return Err(Refusal::no_subject(subject)),
            (known, _) => known.copied().unwrap_or(Mode::ReadWrite),
        };
        let record = Key::Mode { subject: subject.map(str::to_owned) }.removed();
        Ok(Decision { records: vec![record], reply: json!({"mode": known.name()}) })
    }
}
