//! `cargo xtask package --try`: installs the package on a fresh Debian with systemd, in a container of its own, by
//! copying the guide; reboots it, upgrades, restores a backup, removes the package. Needs root, debootstrap and
//! systemd-nspawn.
//!
//! The container has no network: what the package needs beyond Debian's base would be noticed.

use super::{Release, on};
use crate::process;
use conformance::guide::{Block, blocks};
use std::path::{Path, PathBuf};

/// Debian's release, and what a machine has beyond the smallest system.
const SUITE: &str = "bookworm";
const BASE: &str = "--include=systemd,systemd-sysv,dbus,curl";
/// Where it stands, from the root.
const HOME: &str = "target/fresh-debian";

/// The pages that are copied before the machine is rebooted.
const PAGES: [&str; 4] = ["start.md", "service.md", "configure.md", "backup.md"];
/// Commands that are for such a machine, or for any.
const KINDS: [&str; 2] = ["sh", "sh debian"];

/// The status with which a container ends that wants to be started again.
const REBOOTS: i32 = 133;

/// Lines of the guide that make the first record, timed.
const FIRST_PAGE: &str = "start.md";

/// The unit that runs the script at each start: it does the part that is due, and then reboots or ends the machine.
const UNIT: &str = "[Unit]\nAfter=multi-user.target thalweg.service\n[Service]\nType=oneshot\nStandardOutput=append:/root/said\n\
                    StandardError=append:/root/said\nExecStart=/bin/bash /root/try.sh\n[Install]\nWantedBy=default.target\n";

const LAST_PART: &str = r#"
says "the node serves after a reboot" systemctl is-active thalweg
thalweg consume rides --count 1 | grep Lagos
says "nothing was to be recovered" test -z "$(journalctl --boot --unit thalweg --no-pager | grep 'not closed' || true)"
echo '# mine' >> /etc/thalweg/server.properties
@UPGRADE@
says "the newer version is there" test "$(dpkg-query --show --showformat '${Version}' thalweg)" = @NEXT@
says "my configuration stays" grep mine /etc/thalweg/server.properties
says "the service runs again" systemctl is-active thalweg
thalweg consume rides --count 1 | grep Lagos
apt remove --yes thalweg
says "the service is gone" test ! -e /usr/bin/thalweg
says "the records stay" test -d /var/lib/thalweg/data
apt purge --yes thalweg
says "the configuration is gone" test ! -e /etc/thalweg/server.properties
"#;

pub(super) fn run(root: &Path, out: &Path, release: &Release) -> Result<(), String> {
    let home = root.join(HOME);
    let machine = home.join("machine");
    debian(root, &home, &machine)?;
    let files = machine.join("root");
    let next = format!("{}+next", release.version);
    for name in
        [format!("thalweg_{}_amd64.deb", release.version), format!("thalweg-{}-linux-amd64.tar.gz", release.version)]
    {
        std::fs::copy(out.join(&name), files.join(&name)).map_err(on(&out.join(&name)))?;
    }
    newer(root, &home, &files, &release.version, &next)?;
    let unit = machine.join("etc/systemd/system/try.service");
    write(&unit, UNIT)?;
    let wants = machine.join("etc/systemd/system/default.target.wants");
    std::fs::create_dir_all(&wants).map_err(on(&wants))?;
    std::os::unix::fs::symlink("../try.service", wants.join("try.service")).map_err(on(&wants))?;
    write(&files.join("try.sh"), &script(&next)?)?;
    let at = format!("--directory={}", machine.display());
    let command = ["systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit", "--private-network", &at];
    let boot = || process::stream(root, &[&command[..], &["--", "--show-status=no"]].concat(), &mut |_| {});
    let ended = match boot()? {
        status if status.code() == Some(REBOOTS) => boot()?,
        status => status,
    };
    let said = std::fs::read_to_string(files.join("said")).map_err(on(&files))?;
    println!("{said}");
    if !ended.success() || !files.join("done").exists() {
        return Err(format!("the last of these commands failed; the machine is in {}", machine.display()));
    }
    std::fs::remove_dir_all(&machine).map_err(on(&machine))
}

/// A Debian that nothing was installed on. Made once, and copied.
fn debian(root: &Path, home: &Path, machine: &Path) -> Result<(), String> {
    let base = home.join("base");
    std::fs::create_dir_all(home).map_err(on(home))?;
    if !base.join("etc/debian_version").exists() {
        process::run(root, &["debootstrap", "--variant=minbase", BASE, SUITE, &base.display().to_string()])?;
    }
    if machine.exists() {
        std::fs::remove_dir_all(machine).map_err(on(machine))?;
    }
    process::run(root, &["cp", "--archive", &base.display().to_string(), &machine.display().to_string()])
}

/// The same package under a newer version.
fn newer(root: &Path, home: &Path, files: &Path, version: &str, next: &str) -> Result<(), String> {
    let tree = home.join("next");
    if tree.exists() {
        std::fs::remove_dir_all(&tree).map_err(on(&tree))?;
    }
    let at = tree.display().to_string();
    let package = |version: &str| files.join(format!("thalweg_{version}_amd64.deb")).display().to_string();
    process::run(root, &["dpkg-deb", "--raw-extract", &package(version), &at])?;
    let control: PathBuf = tree.join("DEBIAN/control");
    let text = std::fs::read_to_string(&control).map_err(on(&control))?;
    write(&control, &text.replace(&format!("Version: {version}"), &format!("Version: {next}")))?;
    process::run(root, &["dpkg-deb", "--root-owner-group", "-Znone", "--build", &at, &package(next)])
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(on(path))
}

fn of(page: &str, kinds: &[&str]) -> Result<String, String> {
    let blocks = blocks(page).map_err(|fault| format!("{fault:?}"))?;
    let wanted = blocks.into_iter().filter(|block| kinds.contains(&&*block.kind));
    // A reader answers apt's question with yes.
    Ok(wanted.map(|Block { text, .. }| text.replace("apt install", "apt install --yes")).collect())
}

/// Everything that the machine does, in two parts with a reboot between them.
fn script(next: &str) -> Result<String, String> {
    let mut first = String::new();
    for page in PAGES {
        first += &format!("echo '== {page}'\n{}", of(page, &KINDS)?);
        if page == FIRST_PAGE {
            first += "echo \"== the first record was read after $(($(date +%s%N) / 1000000 - began)) ms\"\n";
        }
    }
    let last = LAST_PART.replace("@UPGRADE@", &of("upgrade.md", &["sh upgrade"])?).replace("@NEXT@", next);
    let says = "says() { what=$1; shift; \"$@\" && echo \"== $what\"; }";
    // Whatever fails ends the machine, and leaves no /root/done.
    Ok(format!(
        "set -eEo pipefail\nexport DEBIAN_FRONTEND=noninteractive HOME=/root\ncd /root\ntrap 'systemctl poweroff' ERR\n{says}\n\
         if [ ! -e rebooted ]; then\nbegan=$(($(date +%s%N) / 1000000))\n{first}touch rebooted\nsystemctl reboot\nelse\n{last}\
         touch done\nsystemctl poweroff\nfi\n"
    ))
}
