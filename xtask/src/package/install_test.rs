//! `cargo xtask package --try`: installs the package in a fresh Debian container with systemd by following the guide.
//! It then reboots, upgrades, restores a backup and removes the package. Needs root, debootstrap and systemd-nspawn.
//!
//! The container has no network, so any dependency beyond Debian's base system causes a failure.

use super::{Release, path_error};
use crate::process;
use conformance::guide_code_blocks::{CodeBlock, code_blocks};
use std::path::{Path, PathBuf};

/// The Debian release that the container runs. The container has a minimal installation of this release, plus the
/// packages in [`BASE_PACKAGES_FLAG`].
const DEBIAN_SUITE: &str = "bookworm";
const BASE_PACKAGES_FLAG: &str = "--include=systemd,systemd-sysv,dbus,curl";
/// The container's directory, relative to the workspace root.
const CONTAINER_DIR: &str = "target/fresh-debian";

/// The guide pages that are run before the reboot.
const PRE_REBOOT_GUIDE_PAGES: [&str; 5] = [
    "start.md",
    "quickstart.md",
    "service.md",
    "configure.md",
    "backup.md",
];
/// The code block types in the guide that are run in the Debian container.
const RUNNABLE_CODE_BLOCK_TYPES: [&str; 2] = ["sh", "sh debian"];

/// The exit status of a container that requests a reboot.
const REBOOT_EXIT_CODE: i32 = 133;

/// The guide page in which a new user produces their first record. The test measures how long its commands take.
const QUICKSTART_PAGE: &str = "quickstart.md";

/// The systemd unit that runs the test script each time the container boots. On the first boot, the script runs its
/// first part and reboots the container. On the second boot, it runs its second part and powers the container off.
const SYSTEMD_UNIT: &str = "[Unit]\nAfter=multi-user.target thalweg.service\n[Service]\nType=oneshot\nStandardOutput=append:/root/output\n\
                    StandardError=append:/root/output\nExecStart=/bin/bash /root/try.sh\n[Install]\nWantedBy=default.target\n";

const POST_REBOOT_SCRIPT: &str = r#"
check "the node is running after a reboot" systemctl is-active thalweg
thalweg consume rides --count 1 | grep Lagos
check "no recovery was needed" test -z "$(journalctl --boot --unit thalweg --no-pager | grep 'unclean shutdown' || true)"
echo '# mine' >> /etc/thalweg/server.properties
@UPGRADE@
check "the newer version is installed" test "$(dpkg-query --show --showformat '${Version}' thalweg)" = @NEXT@
check "the edited configuration is preserved" grep mine /etc/thalweg/server.properties
check "the service runs again" systemctl is-active thalweg
thalweg consume rides --count 1 | grep Lagos
apt remove --yes thalweg
check "the service is removed" test ! -e /usr/bin/thalweg
check "the data is preserved" test -d /var/lib/thalweg/data
apt purge --yes thalweg
check "the configuration is removed" test ! -e /etc/thalweg/server.properties
"#;

pub(super) fn run(root: &Path, out: &Path, release: &Release) -> Result<(), String> {
    let work_dir = root.join(CONTAINER_DIR);
    let machine = work_dir.join("machine");
    bootstrap_debian(root, &work_dir, &machine)?;
    let files = machine.join("root");
    let next = format!("{}+next", release.version);
    for name in [
        format!("thalweg_{}_amd64.deb", release.version),
        format!("thalweg-{}-linux-amd64.tar.gz", release.version),
    ] {
        std::fs::copy(out.join(&name), files.join(&name)).map_err(path_error(&out.join(&name)))?;
    }
    repackage_as_newer(root, &work_dir, &files, &release.version, &next)?;
    let unit = machine.join("etc/systemd/system/try.service");
    write(&unit, SYSTEMD_UNIT)?;
    let wants_dir = machine.join("etc/systemd/system/default.target.wants");
    std::fs::create_dir_all(&wants_dir).map_err(path_error(&wants_dir))?;
    std::os::unix::fs::symlink("../try.service", wants_dir.join("try.service"))
        .map_err(path_error(&wants_dir))?;
    write(&files.join("try.sh"), &container_script(&next)?)?;
    let at = format!("--directory={}", machine.display());
    let command = [
        "systemd-nspawn",
        "--quiet",
        "--boot",
        "--register=no",
        "--keep-unit",
        "--private-network",
        &at,
    ];
    let boot = || {
        process::run_streaming(
            root,
            &[&command[..], &["--", "--show-status=no"]].concat(),
            &mut |_| {},
        )
    };
    let ended = match boot()? {
        status if status.code() == Some(REBOOT_EXIT_CODE) => boot()?,
        status => status,
    };
    let output = std::fs::read_to_string(files.join("output")).map_err(path_error(&files))?;
    println!("{output}");
    if !ended.success() || !files.join("done").exists() {
        return Err(format!(
            "the last command above failed; the container's files are in {}",
            machine.display()
        ));
    }
    std::fs::remove_dir_all(&machine).map_err(path_error(&machine))
}

/// Sets up a clean Debian system in the directory `machine`. A base system is bootstrapped once, and each run gets a
/// fresh copy of it.
fn bootstrap_debian(root: &Path, work_dir: &Path, machine: &Path) -> Result<(), String> {
    let base = work_dir.join("base");
    std::fs::create_dir_all(work_dir).map_err(path_error(work_dir))?;
    if !base.join("etc/debian_version").exists() {
        process::run(
            root,
            &[
                "debootstrap",
                "--variant=minbase",
                BASE_PACKAGES_FLAG,
                DEBIAN_SUITE,
                &base.display().to_string(),
            ],
        )?;
    }
    if machine.exists() {
        std::fs::remove_dir_all(machine).map_err(path_error(machine))?;
    }
    process::run(
        root,
        &[
            "cp",
            "--archive",
            &base.display().to_string(),
            &machine.display().to_string(),
        ],
    )
}

/// Repackages the package with a newer version number.
fn repackage_as_newer(
    root: &Path,
    work_dir: &Path,
    files: &Path,
    version: &str,
    next: &str,
) -> Result<(), String> {
    let tree = work_dir.join("next");
    if tree.exists() {
        std::fs::remove_dir_all(&tree).map_err(path_error(&tree))?;
    }
    let at = tree.display().to_string();
    let package = |version: &str| {
        files
            .join(format!("thalweg_{version}_amd64.deb"))
            .display()
            .to_string()
    };
    process::run(root, &["dpkg-deb", "--raw-extract", &package(version), &at])?;
    let control: PathBuf = tree.join("DEBIAN/control");
    let text = std::fs::read_to_string(&control).map_err(path_error(&control))?;
    write(
        &control,
        &text.replace(&format!("Version: {version}"), &format!("Version: {next}")),
    )?;
    process::run(
        root,
        &[
            "dpkg-deb",
            "--root-owner-group",
            "-Znone",
            "--build",
            &at,
            &package(next),
        ],
    )
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(path_error(path))
}

fn page_commands(page: &str, kinds: &[&str]) -> Result<String, String> {
    let blocks = code_blocks(page).map_err(|error| format!("{error:?}"))?;
    let selected = blocks
        .into_iter()
        .filter(|block| kinds.contains(&&*block.info_string));
    // Answer apt's prompt with yes, as a reader would.
    Ok(selected
        .map(|CodeBlock { text, .. }| text.replace("apt install", "apt install --yes"))
        .collect())
}

/// Returns the script for the container, in two parts with a reboot between them.
fn container_script(next: &str) -> Result<String, String> {
    let mut first = String::new();
    for page in PRE_REBOOT_GUIDE_PAGES {
        first += &format!(
            "echo '== {page}'\n{}",
            page_commands(page, &RUNNABLE_CODE_BLOCK_TYPES)?
        );
        if page == QUICKSTART_PAGE {
            first += "echo \"== the first record was read after $(($(date +%s%N) / 1000000 - began)) ms\"\n";
        }
    }
    let last = POST_REBOOT_SCRIPT
        .replace("@UPGRADE@", &page_commands("upgrade.md", &["sh upgrade"])?)
        .replace("@NEXT@", next);
    let check_fn = "check() { what=$1; shift; \"$@\" && echo \"== $what\"; }";
    // Any failure powers off the machine without creating `/root/done`.
    Ok(format!(
        "set -eEo pipefail\nexport DEBIAN_FRONTEND=noninteractive HOME=/root\ncd /root\ntrap 'systemctl poweroff' ERR\n{check_fn}\n\
         if [ ! -e rebooted ]; then\nbegan=$(($(date +%s%N) / 1000000))\n{first}touch rebooted\nsystemctl reboot\nelse\n{last}\
         touch done\nsystemctl poweroff\nfi\n"
    ))
}
