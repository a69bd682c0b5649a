//! Assembles the files of the image that replaces `apache/kafka`: the scripts in `packaging/container/kafka/root`, and
//! a shell with basic tools from Debian's packages. The packages are only unpacked, so no emulator is needed for
//! another architecture.

use super::path_error;
use crate::process;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

const SCRIPTS_DIR: &str = "packaging/container/kafka/root";
/// The directory where Debian's packages are cached between runs, relative to the workspace root.
const PACKAGES_DIR: &str = "target/tools/image-base";
const DEBIAN_SUITE: &str = "bookworm";

/// The C library and MIT Kerberos. Only a development build needs `libgcc-s1`, whose license is in `gcc-12-base`.
const LIBRARY_PACKAGES: [&str; 9] = [
    "libc6",
    "libgcc-s1",
    "gcc-12-base",
    "libgssapi-krb5-2",
    "libkrb5-3",
    "libk5crypto3",
    "libkrb5support0",
    "libcom-err2",
    "libkeyutils1",
];
/// The packages with the shell and tools. Debian's BusyBox has no `nc -z`, which health checks use.
const TOOL_PACKAGES: [&str; 4] = ["bash", "libtinfo6", "busybox", "netcat-traditional"];
/// The package with the license texts to which the other packages refer.
const LICENSES_PACKAGE: &str = "base-files";
/// The file that lists the unpacked packages.
const PACKAGE_LIST: &str = "usr/share/doc/thalweg/DEBIAN-PACKAGES";
/// The directory in which vulnerability scanners look for the packages of an image that has no dpkg database.
const PACKAGE_STATUS_DIR: &str = "var/lib/dpkg/status.d";

const BUSYBOX_COMMANDS: &str = "[ awk base64 basename cat chmod chown cp cut date df dirname du echo egrep env expr \
    false find grep gzip head hostname id ip kill less ln ls mkdir mktemp mv netstat nslookup pidof ping printf ps pwd \
    readlink realpath rm rmdir sed seq sha256sum sleep sort stat tail tar tee test timeout top touch tr true uname \
    uniq vi wc wget which whoami xargs yes";

/// The names under which `kafka-tool` is installed, each with and without `.sh`.
const KAFKA_TOOLS: &str = "kafka-acls kafka-broker-api-versions kafka-cluster kafka-configs kafka-console-consumer \
    kafka-console-producer kafka-consumer-groups kafka-consumer-perf-test kafka-delete-records kafka-dump-log \
    kafka-features kafka-get-offsets kafka-leader-election kafka-log-dirs kafka-metadata-quorum \
    kafka-producer-perf-test kafka-reassign-partitions kafka-server-start kafka-storage kafka-topics \
    kafka-transactions zookeeper-server-start";
const KAFKA_TOOL_SCRIPT: &str = "/opt/kafka/libexec/kafka-tool";

/// The directories in which every user can create files, so that the container can run with any user ID. A new volume
/// inherits the mode of the directory on which it is mounted.
const WRITABLE_DIRS: [&str; 8] = [
    "bitnami/kafka",
    "bitnami/kafka/data",
    "etc/kafka",
    "opt/bitnami/kafka/config",
    "tmp",
    "tmp/kafka-logs",
    "tmp/kraft-combined-logs",
    "var/lib/kafka/data",
];

/// Adds the shell, the tools and the scripts to an image's root directory.
pub(super) fn add_files(root: &Path, architecture: &str, tree: &Path) -> Result<(), String> {
    let read_only_dirs = [
        "opt/kafka/bin",
        "etc/kafka/secrets",
        "mnt/shared/config",
        "usr/bin",
    ];
    for dir in read_only_dirs.into_iter().chain(WRITABLE_DIRS) {
        std::fs::create_dir_all(tree.join(dir)).map_err(path_error(tree))?;
    }
    let link = |target: &str, name: &str| {
        symlink(target, tree.join(name)).map_err(path_error(&tree.join(name)))
    };
    link("usr/bin", "bin")?;
    unpack(
        root,
        architecture,
        &[&LIBRARY_PACKAGES[..], &TOOL_PACKAGES].concat(),
        tree,
    )?;
    process::run(
        root,
        &[
            "cp",
            "--recursive",
            &format!("{SCRIPTS_DIR}/."),
            &tree.display().to_string(),
        ],
    )?;
    link("bash", "usr/bin/sh")?;
    link("nc.traditional", "usr/bin/nc")?;
    BUSYBOX_COMMANDS
        .split(' ')
        .try_for_each(|name| link("busybox", &format!("usr/bin/{name}")))?;
    for name in KAFKA_TOOLS.split(' ') {
        link(KAFKA_TOOL_SCRIPT, &format!("opt/kafka/bin/{name}.sh"))?;
        link(KAFKA_TOOL_SCRIPT, &format!("usr/bin/{name}"))?;
    }
    link("/opt/kafka/bin", "opt/bitnami/kafka/bin")?;

    for dir in WRITABLE_DIRS {
        std::fs::set_permissions(tree.join(dir), PermissionsExt::from_mode(0o1777))
            .map_err(path_error(tree))?;
    }
    Ok(())
}

/// Adds the libraries that the executables load to an image's root directory.
pub(super) fn add_libraries(root: &Path, architecture: &str, tree: &Path) -> Result<(), String> {
    unpack(root, architecture, &LIBRARY_PACKAGES, tree)
}

/// Unpacks Debian packages with their licenses, and lists their versions.
fn unpack(root: &Path, architecture: &str, packages: &[&str], tree: &Path) -> Result<(), String> {
    const UNPACK: &str = r#"set -o pipefail; dpkg-deb --fsys-tarfile "$1" |
        tar --extract --keep-directory-symlink --no-same-owner --directory "$2" --exclude=./usr/share/locale \
            --exclude=./usr/share/man --exclude=gconv --exclude='*.gz' "${@:3}""#;
    let (archives, tree_path) = (download(root, architecture)?, tree.display().to_string());
    let mut list = format!(
        "This image contains unmodified files from these packages of Debian {DEBIAN_SUITE}. Their licenses are in\n\
         /usr/share/doc. Debian publishes their sources: run `apt-get source SOURCE=VERSION`, or use its snapshot archive.\n\n"
    );
    for name in packages {
        let package = find_package(&archives, name)?;
        process::run_for_stdout(root, &["bash", "-c", UNPACK, "bash", &package, &tree_path])?;
        let format = "--showformat=${Package} ${Version}, from the source ${source:Package}=${source:Version}\n";
        list += &process::run_for_stdout(root, &["dpkg-deb", "--show", format, &package])?;
        write_package_status(root, &package, &tree.join(PACKAGE_STATUS_DIR).join(name))?;
    }
    let licenses = find_package(&archives, LICENSES_PACKAGE)?;
    process::run_for_stdout(
        root,
        &[
            "bash",
            "-c",
            UNPACK,
            "bash",
            &licenses,
            &tree_path,
            "./usr/share/common-licenses",
        ],
    )?;
    std::fs::write(tree.join(PACKAGE_LIST), list).map_err(path_error(&tree.join(PACKAGE_LIST)))
}

/// Writes the control fields of the archive `package` to `path`.
fn write_package_status(root: &Path, package: &str, path: &Path) -> Result<(), String> {
    let fields = process::run_for_stdout(root, &["dpkg-deb", "--field", package])?;

    std::fs::create_dir_all(path.with_file_name("")).map_err(path_error(path))?;
    std::fs::write(path, fields).map_err(path_error(path))
}

/// Downloads Debian's base packages unless they are cached, and returns their directory. debootstrap verifies them
/// with Debian's archive key.
fn download(root: &Path, architecture: &str) -> Result<PathBuf, String> {
    let dir = root
        .join(PACKAGES_DIR)
        .join(format!("{DEBIAN_SUITE}-{architecture}"));
    let packages = [&LIBRARY_PACKAGES[..], &TOOL_PACKAGES].concat().join(",");

    // The marker names the packages, so that a longer list causes a new download.
    let marker = dir.join("complete");
    let is_cached = std::fs::read_to_string(&marker).is_ok_and(|cached| cached == packages);

    if !is_cached {
        std::fs::create_dir_all(&dir).map_err(path_error(&dir))?;

        let arch = format!("--arch={architecture}");
        let include = format!("--include={packages}");
        let target = dir.display().to_string();
        let mut command = vec![
            "/usr/sbin/debootstrap",
            "--download-only",
            "--force-check-gpg",
        ];
        command.extend(["--variant=minbase", &arch, &include, DEBIAN_SUITE, &target]);

        process::run(root, &command).map_err(|reason| {
            format!("cannot download Debian's packages: {reason}. Install debootstrap and debian-archive-keyring")
        })?;
        std::fs::write(&marker, packages).map_err(path_error(&marker))?;
    }

    Ok(dir.join("var/cache/apt/archives"))
}

fn find_package(archives: &Path, name: &str) -> Result<String, String> {
    let prefix = format!("{name}_");
    let mut entries = std::fs::read_dir(archives)
        .map_err(path_error(archives))?
        .flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let missing = || {
        format!(
            "{} has no package {name}: delete {PACKAGES_DIR} and try again",
            archives.display()
        )
    };
    found
        .map(|entry| entry.path().display().to_string())
        .ok_or_else(missing)
}
