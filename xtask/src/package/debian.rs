//! Builds the Debian package: the executables, the systemd unit, the configuration and the guide.

use super::toolchain::GLIBC_VERSION;
use super::{
    BuiltExecutables, DOC_DIR, EXECUTABLES, LICENSE_FILES, Release, SBOM_FILE, path_error,
};
use crate::process;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const SOURCE_DIR: &str = "packaging/debian";
/// The file mode of executables and maintainer scripts. No other file is executable.
const EXECUTABLE_MODE: u32 = 0o755;
const REGULAR_FILE_MODE: u32 = 0o644;

/// The package's files: source, destination and mode.
const PACKAGED_FILES: [(&str, &str, u32); 4] = [
    (
        "packaging/debian/server.properties",
        "etc/thalweg/server.properties",
        REGULAR_FILE_MODE,
    ),
    (
        "packaging/debian/thalweg.service",
        "usr/lib/systemd/system/thalweg.service",
        REGULAR_FILE_MODE,
    ),
    (
        "packaging/debian/copyright",
        "usr/share/doc/thalweg/copyright",
        REGULAR_FILE_MODE,
    ),
    (
        "CHANGELOG.md",
        "usr/share/doc/thalweg/CHANGELOG.md",
        REGULAR_FILE_MODE,
    ),
];
const MAINTAINER_SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
/// The guide's source directory and its install location. The package includes the guide for machines without internet
/// access.
const GUIDE_SOURCE_AND_INSTALL_DIRS: (&str, &str) = ("docs/book", "usr/share/doc/thalweg/guide");

pub(super) fn build_deb(
    root: &Path,
    out: &Path,
    release: &Release,
    built: &BuiltExecutables,
) -> Result<(), String> {
    let tree = out.join(format!("debian-{}", built.architecture));
    for name in EXECUTABLES {
        install_file(
            &built.dir.join(name),
            &tree.join("usr/bin").join(name),
            EXECUTABLE_MODE,
        )?;
    }
    for (from, to, mode) in PACKAGED_FILES {
        install_file(&root.join(from), &tree.join(to), mode)?;
    }
    for name in LICENSE_FILES.into_iter().chain([SBOM_FILE]) {
        install_file(
            &built.dir.join(name),
            &tree.join(DOC_DIR).join(name),
            REGULAR_FILE_MODE,
        )?;
    }
    install_dir(
        &root.join(GUIDE_SOURCE_AND_INSTALL_DIRS.0),
        &tree.join(GUIDE_SOURCE_AND_INSTALL_DIRS.1),
    )?;
    let installed = process::run_for_stdout(
        root,
        &[
            "du",
            "--summarize",
            "--apparent-size",
            "-k",
            &tree.display().to_string(),
        ],
    )?;
    let control = tree.join("DEBIAN");
    for script in MAINTAINER_SCRIPTS {
        install_file(
            &root.join(SOURCE_DIR).join(script),
            &control.join(script),
            EXECUTABLE_MODE,
        )?;
    }
    let template = root.join(SOURCE_DIR).join("control");
    let text = std::fs::read_to_string(&template).map_err(path_error(&template))?;
    let text = text
        .replace("@VERSION@", &release.version)
        .replace("@GLIBC_VERSION@", GLIBC_VERSION)
        .replace("@ARCHITECTURE@", built.architecture)
        .replace(
            "@INSTALLED_KIB@",
            installed.split_whitespace().next().unwrap_or("0"),
        );
    write(&control.join("control"), &text)?;
    // Preserve the user's configuration changes across upgrades.
    write(
        &control.join("conffiles"),
        "/etc/thalweg/server.properties\n",
    )?;
    let package = out
        .join(format!(
            "thalweg_{}_{}.deb",
            release.version, built.architecture
        ))
        .display()
        .to_string();
    let tree = tree.display().to_string();
    let build = [
        "dpkg-deb",
        "--root-owner-group",
        "-Zxz",
        "--build",
        &tree,
        &package,
    ];
    process::run_with_env(root, &build, &[("SOURCE_DATE_EPOCH", &release.time)])
}

fn install_dir(from: &Path, to: &Path) -> Result<(), String> {
    for entry in std::fs::read_dir(from).map_err(path_error(from))? {
        let entry = entry.map_err(path_error(from))?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            install_dir(&from, &to)
        } else {
            install_file(&from, &to, REGULAR_FILE_MODE)
        }?;
    }
    Ok(())
}

fn install_file(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    let dir = to.parent().unwrap_or(to);
    std::fs::create_dir_all(dir).map_err(path_error(dir))?;
    std::fs::copy(from, to).map_err(path_error(from))?;
    std::fs::set_permissions(to, std::fs::Permissions::from_mode(mode)).map_err(path_error(to))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(path_error(path))
}
