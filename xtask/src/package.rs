//! `cargo xtask package [--try] [ARCHITECTURE..]`: builds the release artifacts in `target/package`: an archive of
//! static binaries, a Debian package and a container image, with their sizes and checksums. Architectures use Debian's
//! names, and the default is all of them.
//!
//! Binaries are linked with musl, so that one file runs on every Linux. Zig compiles the few C parts and cross-links.
//! Archives are reproducible: they use the timestamp of the last commit.

mod debian;
mod fresh;
mod image;

use crate::process;
use std::path::{Path, PathBuf};

/// The output directory, relative to the workspace root.
const OUT: &str = "target/package";
/// The directory where the compiler and linker are cached between runs, relative to the workspace root.
const BUILDER: &str = "target/tools/builder";

/// Each architecture's Debian name, which container images also use, and its Rust target.
const ARCHITECTURES: [(&str, &str); 2] =
    [("amd64", "x86_64-unknown-linux-musl"), ("arm64", "aarch64-unknown-linux-musl")];

/// The executables that every package contains.
const EXECUTABLES: [&str; 2] = ["thalweg", "thalweg-sql"];

/// The executables for one architecture.
struct BuiltExecutables {
    architecture: &'static str,
    /// The directory that contains the executables.
    dir: PathBuf,
}

/// The version and timestamp recorded in all archives.
struct Release {
    version: String,
    /// The Unix time of the last commit, in seconds.
    time: String,
}

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let (tries, wanted): (Vec<&String>, Vec<&String>) = args.iter().partition(|arg| *arg == "--try");
    if let Some(unknown) = wanted.iter().find(|name| !ARCHITECTURES.iter().any(|(known, _)| known == *name)) {
        return Err(format!("`{unknown}` is no architecture that packages are made for: take amd64 or arm64"));
    }
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| *wanted == name);
    let out = root.join(OUT);
    if out.exists() {
        std::fs::remove_dir_all(&out).map_err(on(&out))?;
    }
    std::fs::create_dir_all(&out).map_err(on(&out))?;
    let release = Release {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        time: process::output(root, &["git", "log", "-1", "--format=%ct"])?.trim().to_owned(),
    };
    let mut all = Vec::new();
    for (architecture, target) in ARCHITECTURES.into_iter().filter(|(name, _)| is_wanted(name)) {
        let built = BuiltExecutables { architecture, dir: out.join(format!("bin-{architecture}")) };
        let compiled = compile(root, target)?;
        std::fs::create_dir_all(&built.dir).map_err(on(&built.dir))?;
        for name in EXECUTABLES {
            std::fs::copy(compiled.join(name), built.dir.join(name)).map_err(on(&built.dir))?;
        }
        let archive = out.join(format!("thalweg-{}-linux-{architecture}.tar", release.version));
        tar(root, &built.dir, &archive, &release, "0")?;
        process::run(root, &["gzip", "--no-name", &archive.display().to_string()])?;
        debian::make(root, &out, &release, &built)?;
        all.push(built);
    }
    image::make(root, &out, &release, &all)?;
    tell(&out)?;
    if tries.is_empty() { Ok(()) } else { fresh::run(root, &out, &release) }
}

/// Compiles the executables for a package, and returns their directory.
fn compile(root: &Path, target: &str) -> Result<PathBuf, String> {
    let installed = process::output(root, &["rustup", "target", "list", "--installed"])?;
    if !installed.lines().any(|known| known == target) {
        process::run(root, &["rustup", "target", "add", target])?;
    }
    let build = ["cargo", "zigbuild", "--profile", "dist", "--locked", "--target", target];
    if process::works(root, &["cargo", "zigbuild", "--version"]) {
        process::run(root, &build)?;
    } else {
        let path = builder(root)?;
        process::run_with(root, &build, &[("PATH", &path)])?;
    }
    let folder = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    Ok(folder.join(target).join("dist"))
}

/// Installs the compiler and linker if needed. Returns a `PATH` that starts with them.
fn builder(root: &Path) -> Result<String, String> {
    let home = root.join(BUILDER);
    let bin = home.join("bin");
    if !bin.join("cargo-zigbuild").exists() {
        let home = home.display().to_string();
        process::run(root, &["python3", "-m", "venv", &home])?;
        let python = bin.join("python").display().to_string();
        let install = ["-m", "pip", "install", "--quiet", "--no-deps", "--require-hashes", "--only-binary=:all:"];
        let install = [&[&*python], &install[..], &["--requirement", "packaging/builder.txt"]].concat();
        process::run(root, &install)?;
    }
    Ok(format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default()))
}

/// Creates a reproducible tar archive of a directory, with all files owned by `owner`.
fn tar(root: &Path, folder: &Path, archive: &Path, release: &Release, owner: &str) -> Result<(), String> {
    let (folder, archive, time) =
        (folder.display().to_string(), archive.display().to_string(), format!("--mtime=@{}", release.time));
    let (user, group) = (format!("--owner={owner}"), format!("--group={owner}"));
    let options = ["--create", "--format=gnu", "--sort=name", "--numeric-owner", &time, &user, &group];
    process::run(root, &[&["tar"], &options[..], &["--file", &archive, "--directory", &folder, "."]].concat())
}

fn sha256(root: &Path, file: &Path) -> Result<String, String> {
    let said = process::output(root, &["sha256sum", &file.display().to_string()])?;
    Ok(said.split(' ').next().unwrap_or_default().to_owned())
}

/// Writes `SHA256SUMS` next to the files, and prints the checksums and sizes.
fn tell(out: &Path) -> Result<(), String> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(out).map_err(on(out))?.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| path.is_file());
    files.sort();
    let (mut sums, mut table) = (String::new(), String::new());
    for path in &files {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let sum = sha256(out, path)?;
        let mib = std::fs::metadata(path).map_err(on(path))?.len() as f64 / f64::from(1 << 20);
        sums.push_str(&format!("{sum}  {name}\n"));
        table.push_str(&format!("{mib:>6.1} MiB  {sum}  {name}\n"));
    }
    let path = out.join("SHA256SUMS");
    std::fs::write(&path, sums).map_err(on(&path))?;
    println!("\n{table}\nin {}", out.display());
    Ok(())
}

fn on(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
