//! Profiles: named client configurations of the current user.
//!
//! The profile `NAME` is the Kafka client properties file `profiles/NAME.properties` in the user's configuration
//! directory. The file `current-profile` holds the name of the profile that applies when a command selects no cluster.
//! Only the owner can read these files, because they may hold passwords.

use crate::output::Failure;
use crate::properties::load_properties;
use config::Properties;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const EXTENSION: &str = ".properties";
const MAX_NAME_BYTES: usize = 100;

/// The directory with a user's profiles. All methods fail if a file cannot be read or written.
pub struct Profiles {
    dir: PathBuf,
}

impl Profiles {
    /// Locates `$XDG_CONFIG_HOME/thalweg`, or else `~/.config/thalweg`. Returns `None` if neither variable is set.
    #[must_use]
    pub fn locate() -> Option<Profiles> {
        let dir = match path_from_env("XDG_CONFIG_HOME") {
            Some(dir) => dir,
            None => path_from_env("HOME")?.join(".config"),
        };

        Some(Profiles {
            dir: dir.join("thalweg"),
        })
    }

    /// Like [`Profiles::locate`], but fails if the user has no configuration directory.
    pub fn require() -> Result<Profiles, Failure> {
        Profiles::locate()
            .ok_or_else(|| Failure::msg("cannot locate the profiles: set HOME or XDG_CONFIG_HOME"))
    }

    /// Returns the path of a profile's file, whether or not it exists. Fails if `name` is not a valid name.
    pub fn path(&self, name: &str) -> Result<PathBuf, Failure> {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let is_valid = name.starts_with(char::is_alphanumeric)
            && name.chars().all(is_legal)
            && name.len() <= MAX_NAME_BYTES;
        if is_valid {
            return Ok(self.dir.join("profiles").join(format!("{name}{EXTENSION}")));
        }

        // kcat and rpk use `-X NAME=VALUE` for configs. The value is not echoed, because it may be a password.
        if let Some((config, _)) = name.split_once('=') {
            return Err(Failure::msg(format!(
                "-X takes the name of a profile, not a config; put {} in a file for --command-config, or in a \
                     profile with `thalweg profile create`",
                config.escape_debug()
            )));
        }

        Err(Failure::msg(format!(
            "invalid profile name `{}`: use up to {MAX_NAME_BYTES} letters, digits, `.`, `_` and `-`, \
                 starting with a letter or digit",
            name.escape_debug()
        )))
    }

    /// Returns the names of all profiles, sorted.
    pub fn names(&self) -> Result<Vec<String>, Failure> {
        let dir = self.dir.join("profiles");
        let Some(entries) = unless_missing(fs::read_dir(&dir)).map_err(file_error("read", &dir))?
        else {
            return Ok(Vec::new());
        };

        let mut names = Vec::new();
        for entry in entries {
            let file = entry.map_err(file_error("read", &dir))?.file_name();
            let name = file.to_str().and_then(|file| file.strip_suffix(EXTENSION));
            if let Some(name) = name
                && self.path(name).is_ok()
            {
                names.push(name.to_owned());
            }
        }

        names.sort();
        Ok(names)
    }

    /// Returns a profile's settings, with config provider placeholders unresolved. Fails if it does not exist.
    pub fn load(&self, name: &str) -> Result<Properties, Failure> {
        let path = self.path(name)?;
        if path.try_exists().map_err(file_error("read", &path))? {
            return load_properties(&path);
        }

        let names = self.names()?;
        let known = if names.is_empty() {
            String::new()
        } else {
            format!(" (the profiles are {})", names.join(", "))
        };
        Err(Failure::msg(format!(
            "profile {name} does not exist{known}; create it with `thalweg profile create {name} -b HOST:PORT`"
        )))
    }

    /// Creates or replaces a profile.
    pub fn save(&self, name: &str, settings: &Properties) -> Result<(), Failure> {
        let path = self.path(name)?;

        let mut text = String::new();
        for (key, value) in settings.iter() {
            let key = escape(key, PropertyPart::Key);
            let value = escape(value, PropertyPart::Value);
            text.push_str(&format!("{key}={value}\n"));
        }

        write_private(&path, &text).map_err(file_error("write", &path))
    }

    /// Deletes a profile. If it was the current one, no profile is current afterward. Fails if it does not exist.
    pub fn delete(&self, name: &str) -> Result<(), Failure> {
        self.load(name)?;
        if self.current()?.as_deref() == Some(name) {
            self.set_current(None)?;
        }

        let path = self.path(name)?;
        fs::remove_file(&path).map_err(file_error("delete", &path))
    }

    /// Returns the name that `thalweg profile use` selected.
    pub fn current(&self) -> Result<Option<String>, Failure> {
        let path = self.current_path();
        // A service account may have inherited the `HOME` of another user, which it cannot search.
        if !self.dir.is_dir() {
            return Ok(None);
        }

        let text = unless_missing(fs::File::open(&path).and_then(text_file::read_to_string))
            .map_err(file_error("read", &path))?;
        Ok(text
            .map(|text| text.trim().to_owned())
            .filter(|name| !name.is_empty()))
    }

    /// Selects the current profile, or none. Fails if the profile does not exist.
    pub fn set_current(&self, name: Option<&str>) -> Result<(), Failure> {
        let path = self.current_path();
        let Some(name) = name else {
            return unless_missing(fs::remove_file(&path))
                .map(drop)
                .map_err(file_error("delete", &path));
        };

        self.load(name)?;
        write_private(&path, &format!("{name}\n")).map_err(file_error("write", &path))
    }

    fn current_path(&self) -> PathBuf {
        self.dir.join("current-profile")
    }
}

/// Returns the path in an environment variable, unless the variable is unset or empty.
fn path_from_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn file_error(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::msg(format!("cannot {verb} {}: {error}", path.display()))
}

/// Replaces a file atomically with one that only its owner can read.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }

    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    unless_missing(fs::remove_file(&temporary))?;

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;

    fs::rename(&temporary, path)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PropertyPart {
    Key,
    Value,
}

/// Escapes a key or a value for Java's properties format.
fn escape(text: &str, part: PropertyPart) -> String {
    let mut escaped = String::new();
    for (index, c) in text.char_indices() {
        let is_leading_space = index == 0 && c.is_whitespace();
        match c {
            '\\' => escaped.push_str("\\\\"),
            '\n' => escaped.push_str("\\n"),
            '=' | ':' | '#' | '!' | ' ' if part == PropertyPart::Key => escaped.extend(['\\', c]),
            _ if c.is_control() || is_leading_space => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(c)))
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_survive_the_properties_format() {
        for text in [
            "plain",
            " leading",
            "a\\",
            "two\nlines\r",
            "=x",
            "#a: b",
            "pass=\"\u{e9}\";",
        ] {
            let parsed = Properties::parse(&format!(
                "{}={}\nnext=1\n",
                escape(text, PropertyPart::Key),
                escape(text, PropertyPart::Value)
            ));
            assert_eq!(
                (parsed.get(text), parsed.get("next")),
                (Some(text), Some("1")),
                "{text:?}"
            );
        }
    }

    #[test]
    fn name_cannot_leave_the_directory_and_is_not_echoed_with_a_password() {
        let profiles = Profiles { dir: "/c".into() };
        assert_eq!(
            profiles.path("eu.prod").ok(),
            Some("/c/profiles/eu.prod.properties".into())
        );
        for name in ["", "..", "../x", "a/b", "/etc/x", "sasl.password=hunter2"] {
            let reason = profiles
                .path(name)
                .expect_err("the name should be invalid")
                .into_message();
            assert!(!reason.contains("hunter2"), "{reason}");
        }
    }
}
