//! Keeps the compiled third-party crates in the user's cache, so that a new clone does not compile them again.
//!
//! The cache is one archive of files from `target/debug`. It cannot change a verdict:
//!
//! - It never holds a crate of this workspace.
//! - Cargo checks each restored crate against its fingerprint, as it does in any target directory, and compiles the
//!   crate again if its version, features, profile or compiler differ.
//! - An archive from another C toolchain, or with a wrong checksum, is not used.
//! - A failure to save or restore the archive only costs time.

use crate::process;
use crate::steps::StepRunner;
use conformance::external_tools::cache::user_cache_dir;
use conformance::harness::target_dir;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The directory in the user's cache. The suffix is the version of the layout.
const CACHE_DIR: &str = "crates-v2";
/// The directory of a Cargo profile that holds its units.
const BUILD_DIR: &str = "build";
/// The file of a Cargo profile that Cargo locks while it uses those units.
const BUILD_LOCK_FILE: &str = ".cargo-build-lock";
/// The directory of a unit from which Cargo decides whether the unit is up to date.
const FINGERPRINT_DIR: &str = "fingerprint";
/// The file that marks a profile directory as past its first test build. From then on, it is not restored.
const MARKER_FILE: &str = "thalweg-cache-consulted";

/// Fills a new target directory from the cache.
pub(crate) fn restore(steps: &StepRunner<'_>) -> Result<(), String> {
    let profile_dir = profile_dir();
    let marker = profile_dir.join(MARKER_FILE);
    if marker.exists() {
        return Ok(());
    }

    let restored = CrateCache::open(&user_cache_dir(), toolchain())
        .and_then(|cache| cache.restore(steps, &profile_dir));
    if let Err(error) = restored {
        println!(
            "third-party crates will be compiled, because they were not restored from the cache: {error}"
        );
    }

    fs::create_dir_all(&profile_dir)
        .and_then(|()| fs::write(&marker, ""))
        .map_err(|error| format!("failed to create {}: {error}", marker.display()))
}

/// Replaces the cache with the third-party `units` of the target directory, unless it already has them all.
pub(crate) fn save(steps: &StepRunner<'_>, units: &BTreeSet<String>) {
    let saved = CrateCache::open(&user_cache_dir(), toolchain())
        .and_then(|cache| cache.save(steps, &profile_dir(), units));
    if let Err(error) = saved {
        println!(
            "warning: failed to cache the third-party crates, so the next clone will compile them: {error}"
        );
    }
}

fn profile_dir() -> PathBuf {
    target_dir().join("debug")
}

/// Describes the tools that compile third-party crates. Cargo's fingerprints cover only the first.
fn toolchain() -> String {
    let version =
        |tool| process::run_for_stdout(Path::new("."), &[tool, "--version"]).unwrap_or_default();
    ["rustc", "cc", "ldd"].map(version).concat()
}

/// The cache directory, locked against other processes.
struct CrateCache {
    archive: PathBuf,
    /// A JSON object with the archive's `toolchain`, `checksum` and `units`.
    index: PathBuf,
    toolchain: String,
    _lock: File,
}

impl CrateCache {
    fn open(user_cache_dir: &Path, toolchain: String) -> io::Result<CrateCache> {
        let dir = user_cache_dir.join(CACHE_DIR);
        Ok(CrateCache {
            archive: dir.join("crates.tar"),
            index: dir.join("index.json"),
            toolchain,
            _lock: lock(&dir, "lock")?,
        })
    }

    fn restore(&self, steps: &StepRunner<'_>, profile_dir: &Path) -> io::Result<()> {
        let index = self.read_index()?;
        if self.checksum().ok().as_deref() != index["checksum"].as_str() {
            fs::remove_file(&self.index)?;
            return Err(io::Error::other(format!(
                "{} is damaged",
                self.archive.display()
            )));
        }

        // Crates that were compiled here, such as those of xtask, may not link with the restored builds of their
        // dependencies. Without a fingerprint, Cargo compiles them again.
        let _cargo_lock = lock(profile_dir, BUILD_LOCK_FILE)?;
        remove_fingerprints(profile_dir)?;

        let archive = self.archive.display().to_string();
        let dir = profile_dir.display().to_string();
        let extract = [
            "tar",
            "--extract",
            "--no-same-owner",
            "--file",
            &archive,
            "--directory",
            &dir,
        ];
        if let Err(reason) = steps.run("restoring crates", &extract) {
            remove_fingerprints(profile_dir)?;
            return Err(io::Error::other(reason));
        }

        Ok(())
    }

    fn save(
        &self,
        steps: &StepRunner<'_>,
        profile_dir: &Path,
        units: &BTreeSet<String>,
    ) -> io::Result<()> {
        let index = self.read_index().unwrap_or_default();
        let cached_units = index["units"].as_array().map_or(&[][..], Vec::as_slice);
        if units
            .iter()
            .all(|unit| cached_units.iter().any(|cached| cached == unit))
        {
            return Ok(());
        }

        let _cargo_lock = lock(profile_dir, BUILD_LOCK_FILE)?;
        let list = profile_dir.join("thalweg-cached-files");
        fs::write(&list, unit_files(profile_dir, units)?.join("\n"))?;

        // The POSIX format keeps the nanoseconds of file times, which Cargo compares.
        let archive = self.archive.display().to_string();
        let dir = profile_dir.display().to_string();
        let list = list.display().to_string();
        let create = [
            "tar",
            "--create",
            "--format=posix",
            "--file",
            &archive,
            "--directory",
            &dir,
            "--files-from",
            &list,
        ];

        // Without an index, an archive that is only partly written is replaced by the next run.
        File::create(&self.index)?;
        if let Err(reason) = steps.run("caching crates", &create) {
            // The disk may be full.
            fs::remove_file(&self.archive)?;
            return Err(io::Error::other(reason));
        }

        let index =
            json!({"toolchain": self.toolchain, "checksum": self.checksum()?, "units": units});
        fs::write(&self.index, index.to_string())
    }

    /// Returns the index of the archive. Fails if there is none for this toolchain.
    fn read_index(&self) -> io::Result<Value> {
        let text = fs::read(&self.index).unwrap_or_default();
        let index: Value = serde_json::from_slice(&text).unwrap_or_default();

        if index["toolchain"] != self.toolchain {
            return Err(io::Error::other("it has none for this toolchain"));
        }
        Ok(index)
    }

    /// Returns the CRC of the archive.
    fn checksum(&self) -> io::Result<String> {
        let archive = self.archive.display().to_string();
        let output = process::run_for_stdout(Path::new("."), &["cksum", &archive])
            .map_err(io::Error::other)?;

        Ok(output.split(' ').next().unwrap_or_default().to_owned())
    }
}

/// Waits for an exclusive lock on the file `name` in `dir`, which lasts until the returned file is closed.
fn lock(dir: &Path, name: &str) -> io::Result<File> {
    fs::create_dir_all(dir)?;

    let file = File::create(dir.join(name))?;
    file.lock()?;
    Ok(file)
}

fn remove_fingerprints(profile_dir: &Path) -> io::Result<()> {
    for unit_dir in unit_dirs(profile_dir)? {
        let fingerprint = unit_dir.join(FINGERPRINT_DIR);
        if fingerprint.exists() {
            fs::remove_dir_all(fingerprint)?;
        }
    }

    Ok(())
}

/// Returns the files and directories of `units`, relative to `profile_dir`. Fingerprints come last, so that Cargo
/// never trusts a file whose extraction was interrupted.
fn unit_files(profile_dir: &Path, units: &BTreeSet<String>) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for unit_dir in unit_dirs(profile_dir)? {
        let hash = unit_dir.file_name().unwrap_or_default().to_string_lossy();
        if units.contains(&*hash) {
            paths.extend(list_dir(&unit_dir)?);
        }
    }

    let is_fingerprint = |path: &PathBuf| path.ends_with(FINGERPRINT_DIR);
    paths.sort_by_key(is_fingerprint);

    let relative = |path: &PathBuf| {
        let path = path
            .strip_prefix(profile_dir)
            .expect("units should be in the profile");
        path.display().to_string()
    };
    Ok(paths.iter().map(relative).collect())
}

/// Returns the directory of every unit that Cargo has built: `build/PACKAGE/HASH`.
fn unit_dirs(profile_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let build_dir = profile_dir.join(BUILD_DIR);
    if !build_dir.exists() {
        return Ok(Vec::new());
    }

    let mut dirs = Vec::new();
    for package_dir in list_dir(&build_dir)? {
        dirs.extend(list_dir(&package_dir)?);
    }

    Ok(dirs)
}

fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::{CrateCache, FINGERPRINT_DIR};
    use crate::steps::StepRunner;
    use std::collections::BTreeSet;
    use std::fs;
    use std::io;
    use std::path::Path;
    use test_util::TempDir;

    const THIRD_PARTY: &str = "build/bytes/000000000000000a";
    const OURS: &str = "build/thalweg/000000000000000b";

    fn compile(profile_dir: &Path, unit: &str) {
        for name in [FINGERPRINT_DIR, "out"] {
            let dir = profile_dir.join(unit).join(name);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("lib"), "compiled").unwrap();
        }
    }

    /// Saves the third-party unit of the clone `first`.
    fn save(dir: &Path) {
        compile(&dir.join("first"), THIRD_PARTY);
        compile(&dir.join("first"), OURS);

        let units = BTreeSet::from(["000000000000000a".to_owned()]);
        let cache = CrateCache::open(dir, "gcc 12".to_owned()).unwrap();
        cache
            .save(&StepRunner::new(dir), &dir.join("first"), &units)
            .unwrap();
    }

    /// Restores the cache in the clone `second`.
    fn restore(dir: &Path, toolchain: &str) -> io::Result<()> {
        let cache = CrateCache::open(dir, toolchain.to_owned())?;
        cache.restore(&StepRunner::new(dir), &dir.join("second"))
    }

    #[test]
    fn only_third_party_units_are_restored_and_they_keep_their_times() {
        let dir = TempDir::new("crate-cache");
        save(&dir);

        restore(&dir, "gcc 12").unwrap();

        let modified = |clone: &str| {
            fs::metadata(dir.join(clone).join(THIRD_PARTY).join("out/lib"))
                .unwrap()
                .modified()
                .unwrap()
        };
        assert_eq!(modified("first"), modified("second"));
        assert!(!dir.join("second").join(OURS).exists());
    }

    #[test]
    fn units_that_were_compiled_before_the_restore_lose_their_fingerprints() {
        let dir = TempDir::new("crate-cache-mixed");
        save(&dir);
        compile(&dir.join("second"), OURS);

        restore(&dir, "gcc 12").unwrap();

        assert!(!dir.join("second").join(OURS).join(FINGERPRINT_DIR).exists());
    }

    #[test]
    fn archive_of_another_toolchain_is_not_restored() {
        let dir = TempDir::new("crate-cache-toolchain");
        save(&dir);

        assert!(restore(&dir, "gcc 14").is_err());
        assert!(!dir.join("second").exists());
    }

    #[test]
    fn damaged_archive_is_not_restored_and_is_replaced() {
        let dir = TempDir::new("crate-cache-damage");
        save(&dir);
        let archive = dir.join("crates-v2/crates.tar");
        let damaged = fs::read_to_string(&archive)
            .unwrap()
            .replace("compiled", "damaged!");
        fs::write(&archive, damaged).unwrap();

        assert!(restore(&dir, "gcc 12").is_err());
        assert!(!dir.join("second").exists());

        save(&dir);
        restore(&dir, "gcc 12").unwrap();
    }
}
