//! Builds the Debian package: the executables, the systemd unit, the configuration and the guide.

use super::{BuiltExecutables, EXECUTABLES, Release, on};
use crate::process;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const SOURCES: &str = "packaging/debian";
/// The file mode of executables and maintainer scripts. No other file is executable.
const PROGRAM: u32 = 0o755;
const FILE: u32 = 0o644;

/// The package's files: source, destination and mode.
const FILES: [(&str, &str, u32); 4] = [
    ("packaging/debian/server.properties", "etc/thalweg/server.properties", FILE),
    ("packaging/debian/thalweg.service", "usr/lib/systemd/system/thalweg.service", FILE),
    ("packaging/debian/copyright", "usr/share/doc/thalweg/copyright", FILE),
    ("CHANGELOG.md", "usr/share/doc/thalweg/CHANGELOG.md", FILE),
];
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
/// The source and destination of the guide, for machines without internet access.
const GUIDE: (&str, &str) = ("docs/book", "usr/share/doc/thalweg/guide");

pub(super) fn make(root: &Path, out: &Path, release: &Release, built: &BuiltExecutables) -> Result<(), String> {
    let tree = out.join(format!("debian-{}", built.architecture));
    for name in EXECUTABLES {
        put(&built.dir.join(name), &tree.join("usr/bin").join(name), PROGRAM)?;
    }
    for (from, to, mode) in FILES {
        put(&root.join(from), &tree.join(to), mode)?;
    }
    let pages = root.join(GUIDE.0);
    for page in std::fs::read_dir(&pages).map_err(on(&pages))?.flatten() {
        put(&page.path(), &tree.join(GUIDE.1).join(page.file_name()), FILE)?;
    }
    let installed =
        process::output(root, &["du", "--summarize", "--apparent-size", "-k", &tree.display().to_string()])?;
    let control = tree.join("DEBIAN");
    for script in SCRIPTS {
        put(&root.join(SOURCES).join(script), &control.join(script), PROGRAM)?;
    }
    let template = root.join(SOURCES).join("control");
    let text = std::fs::read_to_string(&template).map_err(on(&template))?;
    let text = text
        .replace("@VERSION@", &release.version)
        .replace("@ARCHITECTURE@", built.architecture)
        .replace("@INSTALLED_KIB@", installed.split_whitespace().next().unwrap_or("0"));
    write(&control.join("control"), &text)?;
    // Preserve the user's configuration changes across upgrades.
    write(&control.join("conffiles"), "/etc/thalweg/server.properties\n")?;
    let package = out.join(format!("thalweg_{}_{}.deb", release.version, built.architecture)).display().to_string();
    let tree = tree.display().to_string();
    let build = ["dpkg-deb", "--root-owner-group", "-Zxz", "--build", &tree, &package];
    process::run_with(root, &build, &[("SOURCE_DATE_EPOCH", &release.time)])
}

fn put(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    let folder = to.parent().unwrap_or(to);
    std::fs::create_dir_all(folder).map_err(on(folder))?;
    std::fs::copy(from, to).map_err(on(from))?;
    std::fs::set_permissions(to, std::fs::Permissions::from_mode(mode)).map_err(on(to))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(on(path))
}
