//! `cargo xtask package [OPTION..] [ARCHITECTURE..]`: builds the release artifacts in `target/package`: an archive, a
//! Debian package, two container images, the Helm chart and the test broker packages, with an SBOM and checksums.
//! Architectures use Debian's names, and the default is all of them.
//!
//! - `--executables DIR` packages the executables in `DIR`, which are for this machine, instead of compiling them.
//! - `--images-only` builds only the container images and the chart.
//! - `--out DIR` replaces `target/package`.
//! - `--try` installs and runs the artifacts afterward.
//!
//! Archives are reproducible: they use the timestamp of the last commit.

mod debian;
mod dependencies;
mod helm_chart;
mod image;
mod install_test;
mod kafka_image;
mod notices;
mod sbom;
mod test_broker;
mod toolchain;

pub(crate) use toolchain::{Architecture, check_for_macos, compile};

use crate::process;
use image::Image;
use std::path::{Path, PathBuf};

/// The output directory, relative to the workspace root.
const OUT_DIR: &str = "target/package";
/// The script that tests all artifacts but the Debian package.
const ARTIFACT_TEST: &str = "tests/packages/run";

const ARGUMENTS: &str = "amd64, arm64, --executables DIR, --images-only, --out DIR or --try";

/// The executables that every package contains.
const EXECUTABLES: [&str; 2] = ["thalweg", "thalweg-sql"];

/// The license files that every package contains.
const LICENSE_FILES: [&str; 2] = ["LICENSE", "THIRD-PARTY-NOTICES"];
/// The SBOM's name in a package.
const SBOM_FILE: &str = "sbom.cdx.json";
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
struct Options {
    architectures: Vec<Architecture>,
    executables: Option<PathBuf>,
    out: Option<PathBuf>,
    images_only: bool,
    tests_install: bool,
}

impl Options {
    fn parse(args: &[String]) -> Result<Options, String> {
        let mut options = Options::default();
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            match arg {
                "--try" => options.tests_install = true,
                "--images-only" => options.images_only = true,
                "--executables" => options.executables = Some(parse_dir(arg, args.next())?),
                "--out" => options.out = Some(parse_dir(arg, args.next())?),
                "amd64" => options.architectures.push(Architecture::Amd64),
                "arm64" => options.architectures.push(Architecture::Arm64),
                _ => return Err(format!("unknown argument `{arg}`: use {ARGUMENTS}")),
            }
        }

        if options.images_only && options.tests_install {
            return Err("--try tests packages that --images-only does not build".to_owned());
        }

        options.architectures = options.select_architectures()?;
        Ok(options)
    }

    /// Returns the requested architectures once each, or the default.
    fn select_architectures(&self) -> Result<Vec<Architecture>, String> {
        if self.executables.is_some() {
            let host = Architecture::host()?;
            if self.architectures.iter().any(|other| *other != host) {
                let name = host.name();
                return Err(format!("--executables is only for this machine's {name}"));
            }
            return Ok(vec![host]);
        }

        let mut selected = Architecture::ALL.to_vec();
        if !self.architectures.is_empty() {
            selected.retain(|architecture| self.architectures.contains(architecture));
        }
        Ok(selected)
    }
}

fn parse_dir(option: &str, value: Option<&str>) -> Result<PathBuf, String> {
    let Some(dir) = value.map(Path::new) else {
        return Err(format!("{option} needs a directory"));
    };
    std::path::absolute(dir).map_err(path_error(dir))
}

/// Checks for the programs that the steps after the compilation need, because that takes half an hour.
fn check_programs(root: &Path, options: &Options) -> Result<(), String> {
    require_program(root, "/usr/sbin/debootstrap", "debootstrap")?;

    if options.tests_install {
        require_program(root, "systemd-nspawn", "systemd-container")?;
    }

    Ok(())
}

/// Fails unless `program` runs. The error names the Debian package that provides it.
fn require_program(root: &Path, program: &str, package: &str) -> Result<(), String> {
    let is_installed = process::succeeds(root, &[program, "--version"]);
    if is_installed {
        return Ok(());
    }

    Err(format!(
        "{program} is missing. Install the Debian package {package}"
    ))
}

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let options = Options::parse(args)?;
    check_programs(root, &options)?;

    let out = options.out.clone().unwrap_or_else(|| root.join(OUT_DIR));
    create_out_dir(&out)?;

    let commit_time = process::run_for_stdout(root, &["git", "log", "-1", "--format=%ct"])?;
    let release = Release {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        time: commit_time.trim().to_owned(),
    };

    let mut all = Vec::new();
    for &architecture in &options.architectures {
        let compiled_dir = match &options.executables {
            Some(dir) => dir.clone(),
            None => compile(root, architecture)?,
        };
        all.push(collect_files(
            root,
            &out,
            &release,
            architecture,
            &compiled_dir,
        )?);
    }

    if !options.images_only {
        for built in &all {
            build_packages(root, &out, &release, built)?;
        }
    }
    for image in [Image::Minimal, Image::Kafka] {
        image.build(root, &out, &release, &all)?;
    }
    helm_chart::build_chart(root, &out, &release)?;
    write_checksums(&out)?;

    if options.tests_install {
        process::run(root, &[ARTIFACT_TEST, &out.display().to_string()])?;
        install_test::run(root, &out, &release)?;
    }
    Ok(())
}

/// Creates an empty output directory. An existing one is replaced only if it is empty or holds an earlier run's output.
fn create_out_dir(out: &Path) -> Result<(), String> {
    if out.exists() {
        let is_empty = std::fs::read_dir(out)
            .map_err(path_error(out))?
            .next()
            .is_none();
        let is_output = Architecture::ALL
            .iter()
            .any(|architecture| files_dir(out, *architecture).is_dir());
        if !is_empty && !is_output {
            return Err(format!(
                "{} contains other files: delete it, or choose another with --out",
                out.display()
            ));
        }

        std::fs::remove_dir_all(out).map_err(path_error(out))?;
    }

    std::fs::create_dir_all(out).map_err(path_error(out))
}

/// Returns the directory with the files that every package for `architecture` contains.
fn files_dir(out: &Path, architecture: Architecture) -> PathBuf {
    out.join(format!("bin-{}", architecture.name()))
}

/// Puts the executables, the license files and the SBOM into one directory.
fn collect_files(
    root: &Path,
    out: &Path,
    release: &Release,
    architecture: Architecture,
    compiled_dir: &Path,
) -> Result<BuiltExecutables, String> {
    let dir = files_dir(out, architecture);
    std::fs::create_dir_all(&dir).map_err(path_error(&dir))?;

    for name in EXECUTABLES {
        let compiled = compiled_dir.join(name);
        std::fs::copy(&compiled, dir.join(name)).map_err(path_error(&compiled))?;
    }

    let dependencies = dependencies::list(root, architecture)?;
    let notices = notices::render(root, &dependencies)?;
    let sbom = sbom::render(&release.version, &dependencies);

    let [license, third_party] = LICENSE_FILES;
    std::fs::copy(root.join(license), dir.join(license)).map_err(path_error(&dir))?;
    std::fs::write(dir.join(third_party), notices).map_err(path_error(&dir))?;
    std::fs::write(dir.join(SBOM_FILE), sbom).map_err(path_error(&dir))?;

    Ok(BuiltExecutables {
        architecture: architecture.name(),
        dir,
    })
}

/// Builds the artifacts that exist once for each architecture.
fn build_packages(
    root: &Path,
    out: &Path,
    release: &Release,
    built: &BuiltExecutables,
) -> Result<(), String> {
    let stem = format!("thalweg-{}-linux-{}", release.version, built.architecture);

    let archive = out.join(format!("{stem}.tar"));
    create_tar_archive(root, &built.dir, &archive, release, "0")?;
    process::run(root, &["gzip", "--no-name", &archive.display().to_string()])?;

    let sbom = out.join(format!("{stem}.cdx.json"));
    std::fs::copy(built.dir.join(SBOM_FILE), &sbom).map_err(path_error(&sbom))?;

    debian::build_deb(root, out, release, built)?;
    test_broker::build_packages(root, out, release, built)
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
