//! Configs and modes at the subject, context and global levels. The most specific level applies.

use super::compatibility_level::CompatibilityLevel;
use super::config::{COMPATIBILITY_LEVEL_CONFIG, CONFIG_NAMES, Config};
use super::highest_ids::is_highest_ids_subject;
use super::metadata::SchemaMetadata;
use super::mode::Mode;
use super::record::{ChangePlan, RecordKey};
use super::rules::{RequestedRules, RuleSet};
use super::state::RegistryState;
use super::{RegistryError, subject};
use serde_json::{Map, Value as Json, json};

/// Returns the keys under which a subject's configs are looked up, most specific first: the subject, its context, and
/// the global level.
fn config_scopes(name: Option<&str>) -> Vec<String> {
    let context = name
        .map(subject::context_of)
        .and_then(subject::context_config_key);
    let mut levels: Vec<String> = name.map(str::to_owned).into_iter().chain(context).collect();
    levels.dedup();
    levels.push(String::new());
    levels
}

impl RegistryState {
    /// Returns the value of a config that applies to the subject `name`, or the global value if `name` is `None`. A
    /// subject's own value takes precedence over its context's value, which takes precedence over the global one.
    fn effective_config<T>(
        &self,
        name: Option<&str>,
        pick: impl Fn(&Config) -> Option<T>,
    ) -> Option<T> {
        config_scopes(name).iter().find_map(|level| {
            self.configs
                .get(level.as_str())
                .and_then(|config| pick(config))
        })
    }

    /// Returns the effective compatibility level of a subject.
    #[must_use]
    pub fn compatibility_level(&self, subject: Option<&str>) -> CompatibilityLevel {
        self.effective_config(subject, Config::compatibility_level)
            .unwrap_or(CompatibilityLevel::Backward)
    }

    /// Returns whether a subject has its own compatibility level, instead of inheriting one.
    #[must_use]
    pub fn has_own_compatibility_level(&self, subject: &str) -> bool {
        self.configs
            .get(subject)
            .is_some_and(|config| config.compatibility_level().is_some())
    }

    pub(super) fn compatibility_group(&self, subject: &str) -> Option<String> {
        self.effective_config(Some(subject), |config| {
            config.compatibility_group().map(str::to_owned)
        })
    }

    pub(super) fn should_normalize(&self, subject: &str) -> bool {
        self.effective_config(Some(subject), |config| {
            config.0.get("normalize").and_then(Json::as_bool)
        })
        .unwrap_or(false)
    }

    /// Returns the metadata to store for a schema. Starts from the subject's default metadata, merges in the schema's
    /// own metadata, and then applies the subject's override metadata.
    pub(super) fn merged_metadata(
        &self,
        subject: &str,
        specific: Option<&SchemaMetadata>,
    ) -> Option<SchemaMetadata> {
        let metadata_config = |name: &str| {
            self.effective_config(Some(subject), |config| {
                config.0.get(name).and_then(SchemaMetadata::from_json)
            })
        };
        let merged = metadata_config("defaultMetadata")
            .unwrap_or_default()
            .merged(specific)
            .merged(metadata_config("overrideMetadata").as_ref());
        (merged != SchemaMetadata::default()).then_some(merged)
    }

    /// Returns a request's own rules together with the subject's default and override rules.
    pub(super) fn requested_rules(
        &self,
        subject: &str,
        specific: Option<&RuleSet>,
    ) -> RequestedRules {
        let configured = |name: &str| {
            self.effective_config(Some(subject), |config| {
                config.0.get(name).and_then(RuleSet::from_json)
            })
        };

        RequestedRules {
            defaults: configured("defaultRuleSet"),
            specific: specific.cloned(),
            overrides: configured("overrideRuleSet"),
        }
    }

    /// Resolves a subject name, following its alias if it has one.
    #[must_use]
    pub fn resolve_alias(&self, name: &str) -> String {
        let name = subject::canonical_name(name);
        match self
            .configs
            .get(name.as_str())
            .and_then(|config| config.string_field("alias"))
        {
            Some(alias) => subject::qualify(subject::context_of(&name), alias),
            None => name,
        }
    }

    /// Returns the effective mode of a subject, or the global mode.
    #[must_use]
    pub fn mode(&self, subject: Option<&str>) -> Mode {
        let set = |name: &String| self.modes.get(name.as_str()).copied();
        if let Some(Mode::ReadOnlyOverride) = set(&String::new()) {
            return Mode::ReadOnlyOverride;
        }
        config_scopes(subject)
            .iter()
            .find_map(set)
            .unwrap_or(Mode::ReadWrite)
    }

    /// Returns the subject, context or global configs as JSON.
    ///
    /// # Errors
    /// Returns an error if the subject has no configs and `default_to_global` is false.
    pub fn config_json(
        &self,
        subject: Option<&str>,
        default_to_global: bool,
    ) -> Result<Json, RegistryError> {
        let specific = self.configs.get(subject.unwrap_or_default());
        if let Some(name) = subject
            && specific.is_none()
            && !default_to_global
        {
            let reason =
                format!("Subject '{name}' does not have subject-level compatibility configured");
            return Err(RegistryError::new(40408, reason));
        }

        let mut config = specific.map(|config| config.0.clone()).unwrap_or_default();
        config
            .entry(COMPATIBILITY_LEVEL_CONFIG)
            .or_insert_with(|| json!(self.compatibility_level(subject).name()));
        Ok(Json::Object(config))
    }

    /// Returns the subject, context or global mode as JSON.
    ///
    /// # Errors
    /// Returns an error if the subject has no mode and `default_to_global` is false.
    pub fn mode_json(
        &self,
        subject: Option<&str>,
        default_to_global: bool,
    ) -> Result<Json, RegistryError> {
        match subject {
            Some(name) if !default_to_global && !self.modes.contains_key(name) => {
                Err(RegistryError::new(
                    40409,
                    format!("Subject '{name}' does not have subject-level mode configured"),
                ))
            }
            _ => Ok(json!({"mode": self.mode(subject).name()})),
        }
    }

    /// Plans an update of the subject, context or global configs. Ignores unknown names and null values.
    pub(super) fn set_config(
        &self,
        subject: Option<&str>,
        updates: &Map<String, Json>,
    ) -> Result<ChangePlan, RegistryError> {
        check_not_reserved(subject)?;

        let mut config = match self.configs.get(subject.unwrap_or_default()) {
            Some(current) => current.0.clone(),
            None => Map::new(),
        };

        for (name, value) in updates {
            let name = if name == "compatibility" {
                COMPATIBILITY_LEVEL_CONFIG
            } else {
                name.as_str()
            };
            if !CONFIG_NAMES.contains(&name) || value.is_null() {
                continue;
            }
            config.insert(name.to_owned(), canonical_config_value(name, value)?);
        }

        // This puts the configs in serialization order.
        let config = Config::from_stored(&Json::Object(config));
        let key = RecordKey::Config {
            subject: subject.map(str::to_owned),
        };
        let record = key.settings_record(subject, config.0.clone());
        Ok(ChangePlan {
            records: vec![record],
            response: config.to_update_response(),
        })
    }

    pub(super) fn delete_config(&self, subject: Option<&str>) -> Result<ChangePlan, RegistryError> {
        check_not_reserved(subject)?;

        let mut reply = match (self.configs.get(subject.unwrap_or_default()), subject) {
            (Some(config), _) => config.0.clone(),
            (None, Some(subject)) => return Err(RegistryError::subject_not_found(subject)),
            (None, None) => Map::new(),
        };
        reply
            .entry(COMPATIBILITY_LEVEL_CONFIG)
            .or_insert_with(|| json!(self.compatibility_level(subject).name()));

        let key = RecordKey::Config {
            subject: subject.map(str::to_owned),
        };
        Ok(ChangePlan {
            records: vec![key.tombstone()],
            response: Json::Object(reply),
        })
    }

    /// Plans a change of the subject, context or global mode. Without `force`, import mode requires an empty scope.
    pub(super) fn set_mode(
        &self,
        name: Option<&str>,
        mode: &str,
        force: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let mode = Mode::parse(mode).ok_or_else(|| {
            RegistryError::new(
                42204,
                "Invalid mode. Valid values are READWRITE, READONLY, IMPORT and FORWARD.",
            )
        })?;

        let mut records = Vec::new();
        let starts_import = mode == Mode::Import && self.mode(name) != Mode::Import;
        if starts_import && !force {
            if self.has_live_versions_in_scope(name) {
                return Err(RegistryError::new(
                    42205,
                    "Cannot import since found existing subjects",
                ));
            }

            // Clear the subject's soft-deleted versions, because their version numbers could conflict with those of the
            // imported versions.
            if let Some(subject) = name {
                for version in self.versions(subject) {
                    self.check_not_referenced(version, true)?;
                }

                let key = RecordKey::ClearSubject {
                    subject: subject.to_owned(),
                };
                records.push(key.settings_record(name, Map::new()));
            }
        }

        let key = RecordKey::Mode {
            subject: name.map(str::to_owned),
        };
        let value = Map::from_iter([("mode".to_owned(), json!(mode.name()))]);
        records.push(key.settings_record(name, value));

        Ok(ChangePlan {
            records,
            response: json!({"mode": mode.name()}),
        })
    }

    /// Returns whether the subject or context `name`, or the whole registry if it is `None`, has a live version.
    fn has_live_versions_in_scope(&self, name: Option<&str>) -> bool {
        let in_scope = |subject: &str| match name {
            None => true,
            Some(name) if subject::is_context(name) => {
                subject::context_of(subject) == subject::context_of(name)
            }
            Some(name) => subject == name,
        };

        self.subjects
            .keys()
            .any(|subject| in_scope(subject) && self.live_versions(subject).next().is_some())
    }

    pub(super) fn delete_mode(&self, subject: Option<&str>) -> Result<ChangePlan, RegistryError> {
        let old_mode = match (self.modes.get(subject.unwrap_or_default()), subject) {
            (Some(mode), _) => *mode,
            (None, Some(subject)) => return Err(RegistryError::subject_not_found(subject)),
            (None, None) => Mode::ReadWrite,
        };

        let key = RecordKey::Mode {
            subject: subject.map(str::to_owned),
        };
        Ok(ChangePlan {
            records: vec![key.tombstone()],
            response: json!({"mode": old_mode.name()}),
        })
    }
}

fn check_not_reserved(subject: Option<&str>) -> Result<(), RegistryError> {
    match subject {
        Some(name) if is_highest_ids_subject(name) => Err(RegistryError::new(
            42205,
            format!("Subject {name} is reserved: it keeps schema IDs from being assigned twice"),
        )),
        _ => Ok(()),
    }
}

/// Validates the value of a config, and returns it in the form in which it is stored.
fn canonical_config_value(name: &str, value: &Json) -> Result<Json, RegistryError> {
    match name {
        COMPATIBILITY_LEVEL_CONFIG => match value.as_str().and_then(CompatibilityLevel::parse) {
            Some(level) => Ok(json!(level.name())),
            None => Err(CompatibilityLevel::unknown_level_error()),
        },
        "normalize" => Ok(json!(value.as_bool().unwrap_or(false))),
        "defaultRuleSet" | "overrideRuleSet" => Ok(RuleSet::from_request(name, value)?.to_json()),
        _ => Ok(value.clone()),
    }
}
