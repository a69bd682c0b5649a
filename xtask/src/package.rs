//! `cargo xtask package [OPTION..] [ARCHITECTURE..]`: builds the release artifacts in `target/package`: an archive of
//! static binaries, a Debian package, two container images and the test broker packages, with their sizes and
//! checksums. Architectures use Debian's names, and the default is all of them.
//!
//! - `--executables DIR` packages the executables in `DIR`, which are for this machine, instead of compiling them.
//! - `--images-only` builds only the container images.
//! - `--out DIR` replaces `target/package`.
//! - `--try` tests the Debian package afterward.
//!
//! Binaries are linked with musl, so that one file runs on every Linux. Zig compiles the few C parts and cross-links.
//! Archives are reproducible: they use the timestamp of the last commit.

mod debian;
mod helm_chart;
mod image;
mod install_test;
mod kafka_image;
mod notices;
mod test_broker;

use crate::{builds, process};
use image::Image;
use std::path::{Path, PathBuf};

/// The output directory, relative to the workspace root.
const OUT_DIR: &str = "target/package";
/// The directory where the compiler and linker are cached between runs, relative to the workspace root.
const TOOLCHAIN_DIR: &str = "target/tools/builder";

/// The supported architectures, each as its Debian name and its Rust target triple. Container images use the Debian
/// name too.
const ARCHITECTURES: [(&str, &str); 2] = [
    ("amd64", "x86_64-unknown-linux-musl"),
    ("arm64", "aarch64-unknown-linux-musl"),
];

/// The executables that every package contains.
const EXECUTABLES: [&str; 2] = ["thalweg", "thalweg-sql"];

/// The license files that every package contains.
const LICENSE_FILES: [&str; 2] = ["LICENSE", "THIRD-PARTY-NOTICES"];
/// The directory of the license files in the Debian package and the image.
const DOC_DIR: &str = "usr/share/doc/thalweg";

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

/// The command's arguments.
#[derive(Default)]
struct Options<'a> {
    /// The requested architectures, or none for all.
    architectures: Vec<&'a str>,
    executables: Option<PathBuf>,
    out: Option<PathBuf>,
    images_only: bool,
    tests_install: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &'a [String]) -> Result<Options<'a>, String> {
        let mut options = Options::default();
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            let mut dir = || {
                let dir = Path::new(
                    args.next()
                        .ok_or_else(|| format!("{arg} needs a directory"))?,
                );
                std::path::absolute(dir).map_err(path_error(dir))
            };
            match arg {
                "--try" => options.tests_install = true,
                "--images-only" => options.images_only = true,
                "--executables" => options.executables = Some(dir()?),
                "--out" => options.out = Some(dir()?),
                _ if ARCHITECTURES.iter().any(|(known, _)| *known == arg) => {
                    options.architectures.push(arg)
                }
                _ => {
                    return Err(format!(
                        "unknown argument `{arg}`: use amd64, arm64, --executables DIR, --images-only, --out DIR or --try"
                    ));
                }
            }
        }
        if options.images_only && options.tests_install {
            return Err(
                "--try tests the Debian package, which --images-only does not build".to_owned(),
            );
        }
        if options.executables.is_some() {
            let host = ARCHITECTURES
                .iter()
                .find(|(_, target)| target.starts_with(std::env::consts::ARCH));
            let (host, _) = host.ok_or("this machine's architecture is not supported")?;
            if options.architectures.iter().any(|name| name != host) {
                return Err(format!(
                    "--executables can package only this machine's architecture, {host}"
                ));
            }
            options.architectures = vec![*host];
        }
        Ok(options)
    }
}

/// Creates an empty output directory. An existing one is replaced only if it is empty or holds an earlier run's output.
fn create_out_dir(out: &Path) -> Result<(), String> {
    if out.exists() {
        let is_output = ARCHITECTURES
            .iter()
            .any(|(name, _)| out.join(format!("bin-{name}")).is_dir());
        if !is_output
            && std::fs::read_dir(out)
                .map_err(path_error(out))?
                .next()
                .is_some()
        {
            return Err(format!(
                "{} contains other files: delete it, or choose another with --out",
                out.display()
            ));
        }
        std::fs::remove_dir_all(out).map_err(path_error(out))?;
    }
    std::fs::create_dir_all(out).map_err(path_error(out))
}

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let options = Options::parse(args)?;
    let is_requested =
        |name: &str| options.architectures.is_empty() || options.architectures.contains(&name);
    let out = options.out.clone().unwrap_or_else(|| root.join(OUT_DIR));
    create_out_dir(&out)?;
    let release = Release {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        time: process::run_for_stdout(root, &["git", "log", "-1", "--format=%ct"])?
            .trim()
            .to_owned(),
    };
    let mut all = Vec::new();
    for (architecture, target) in ARCHITECTURES
        .into_iter()
        .filter(|(name, _)| is_requested(name))
    {
        let built = BuiltExecutables {
            architecture,
            dir: out.join(format!("bin-{architecture}")),
        };
        let compiled = options
            .executables
            .clone()
            .map_or_else(|| compile(root, target), Ok)?;
        std::fs::create_dir_all(&built.dir).map_err(path_error(&built.dir))?;
        for name in EXECUTABLES {
            std::fs::copy(compiled.join(name), built.dir.join(name))
                .map_err(path_error(&compiled.join(name)))?;
        }
        let [license, third_party] = LICENSE_FILES;
        std::fs::copy(root.join(license), built.dir.join(license))
            .map_err(path_error(&built.dir))?;
        std::fs::write(built.dir.join(third_party), notices::render(root, target)?)
            .map_err(path_error(&built.dir))?;
        if options.images_only {
            all.push(built);
            continue;
        }
        let archive = out.join(format!(
            "thalweg-{}-linux-{architecture}.tar",
            release.version
        ));
        create_tar_archive(root, &built.dir, &archive, &release, "0")?;
        process::run(root, &["gzip", "--no-name", &archive.display().to_string()])?;
        debian::build_deb(root, &out, &release, &built)?;
        test_broker::build_packages(root, &out, &release, &built)?;
        all.push(built);
    }
    [Image::Minimal, Image::Kafka]
        .into_iter()
        .try_for_each(|image| image.build(root, &out, &release, &all))?;
    helm_chart::build_chart(root, &out, &release)?;
    write_checksums(&out)?;
    if options.tests_install {
        install_test::run(root, &out, &release)
    } else {
        Ok(())
    }
}

/// Compiles the executables for a package, and returns their directory.
fn compile(root: &Path, target: &str) -> Result<PathBuf, String> {
    let installed = process::run_for_stdout(root, &["rustup", "target", "list", "--installed"])?;
    if !installed.lines().any(|known| known == target) {
        process::run(root, &["rustup", "target", "add", target])?;
    }
    let mut build = vec!["cargo", "zigbuild", "--target", target];
    build.extend(builds::SHIPPED_BUILD_OPTIONS);
    build.extend(EXECUTABLES.iter().flat_map(|name| ["--package", *name]));
    if process::succeeds(root, &["cargo", "zigbuild", "--version"]) {
        process::run(root, &build)?;
    } else {
        let path = ensure_toolchain(root)?;
        process::run_with_env(root, &build, &[("PATH", &path)])?;
    }
    let dir =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    Ok(dir.join(target).join("dist"))
}

/// Installs the compiler and linker if needed. Returns a `PATH` that starts with them.
fn ensure_toolchain(root: &Path) -> Result<String, String> {
    let toolchain_dir = root.join(TOOLCHAIN_DIR);
    let bin = toolchain_dir.join("bin");
    if !bin.join("cargo-zigbuild").exists() {
        let toolchain_dir = toolchain_dir.display().to_string();
        process::run(root, &["python3", "-m", "venv", &toolchain_dir])?;
        let python = bin.join("python").display().to_string();
        let install = [
            "-m",
            "pip",
            "install",
            "--quiet",
            "--no-deps",
            "--require-hashes",
            "--only-binary=:all:",
        ];
        let install = [
            &[&*python],
            &install[..],
            &["--requirement", "packaging/builder.txt"],
        ]
        .concat();
        process::run(root, &install)?;
    }
    Ok(format!(
        "{}:{}",
        bin.display(),
        std::env::var("PATH").unwrap_or_default()
    ))
}

/// Creates a reproducible tar archive of a directory, with all files owned by `owner`.
fn create_tar_archive(
    root: &Path,
    dir: &Path,
    archive: &Path,
    release: &Release,
    owner: &str,
) -> Result<(), String> {
    let (dir, archive, time) = (
        dir.display().to_string(),
        archive.display().to_string(),
        format!("--mtime=@{}", release.time),
    );
    let (user, group) = (format!("--owner={owner}"), format!("--group={owner}"));
    let options = [
        "--create",
        "--format=gnu",
        "--sort=name",
        "--numeric-owner",
        &time,
        &user,
        &group,
    ];
    process::run(
        root,
        &[
            &["tar"],
            &options[..],
            &["--file", &archive, "--directory", &dir, "."],
        ]
        .concat(),
    )
}

fn sha256(root: &Path, file: &Path) -> Result<String, String> {
    let output = process::run_for_stdout(root, &["sha256sum", &file.display().to_string()])?;
    Ok(output.split(' ').next().unwrap_or_default().to_owned())
}

/// Writes `SHA256SUMS` next to the files, and prints the checksums and sizes.
fn write_checksums(out: &Path) -> Result<(), String> {
    let mut files: Vec<PathBuf> = std::fs::read_dir(out)
        .map_err(path_error(out))?
        .flatten()
        .map(|entry| entry.path())
        .collect();
    files.retain(|path| path.is_file());
    files.sort();
    let (mut sums, mut table) = (String::new(), String::new());
    for path in &files {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let sum = sha256(out, path)?;
        let mib =
            std::fs::metadata(path).map_err(path_error(path))?.len() as f64 / f64::from(1 << 20);
        sums.push_str(&format!("{sum}  {name}\n"));
        table.push_str(&format!("{mib:>6.1} MiB  {sum}  {name}\n"));
    }
    let path = out.join("SHA256SUMS");
    std::fs::write(&path, sums).map_err(path_error(&path))?;
    println!("\n{table}\nin {}", out.display());
    Ok(())
}

fn path_error(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
