//! Keeps what only Linux has inside the `platform` crate, so that the other crates also work on macOS.
//!
//! The rule knows a list of names. `cargo xtask macos` finds the other calls, but only this rule finds those that
//! compile on macOS and then misbehave, such as a read of `/proc`. Tests and examples are exempt.

use super::length_limits::is_test;
use super::{Finding, SourceFile, rust_scanner};

const PLATFORM_CRATE: &str = "crates/common/platform/";

/// The identifiers of the standard library, rustix and socket2 that macOS lacks or implements differently.
#[rustfmt::skip]
const LINUX_NAMES: &[&str] = &[
    // Conditional compilation and the standard library.
    "target_os", "target_env", "linux",
    // Files.
    "fadvise", "fallocate", "fcntl_lock", "preadv2", "pwritev2", "sendfile", "syncfs", "DIRECT",
    // Sockets.
    "set_tcp_congestion", "set_tcp_notsent_lowat", "tcp_congestion", "CMSG_CLOEXEC", "NOSIGNAL",
    // Processes and threads.
    "set_parent_process_death_signal", "setpriority_process",
];
/// The paths that belong in [`LINUX_NAMES`], but whose last part is a common word.
const LINUX_PATHS: &[&str] = &[
    "SendFlags::MORE",
    "process::nice",
    "fs::fsync",
    "fs::fdatasync",
];

/// The only items of the `libc` crate that other crates may name.
const PORTABLE_LIBC_ITEMS: &[&str] = &[
    "dlerror",
    "dlopen",
    "dlsym",
    "max_align_t",
    "RTLD_LOCAL",
    "RTLD_NOW",
];

/// The starts of string literals that name a file of the Linux kernel.
const KERNEL_FILE_LITERALS: &[&str] = &["\"/proc/", "\"/proc\"", "\"/sys/", "\"/sys\""];

/// Checks one file. Only the product code of other crates can fail.
pub(super) fn check(file: &SourceFile) -> Vec<Finding> {
    if !must_be_portable(&file.path) {
        return Vec::new();
    }

    let masked = rust_scanner::mask_comments_and_literals(&file.text);
    let test_regions = rust_scanner::test_regions(&masked);

    let mut findings = Vec::new();
    for (number, (line, code)) in (1..).zip(file.text.lines().zip(masked.lines())) {
        let is_in_test = test_regions
            .iter()
            .any(|&(from, to)| (from..=to).contains(&number));
        if is_in_test {
            continue;
        }

        if let Some(name) = find_linux_name(code).or_else(|| find_kernel_file(line)) {
            findings.push(Finding::new(
                format!("{}:{number}", file.path),
                format!("`{name}` depends on the operating system: move it to {PLATFORM_CRATE}, with a fallback"),
            ));
        }
    }
    findings
}

fn must_be_portable(path: &str) -> bool {
    let is_crate_source =
        path.starts_with("crates/") && path.contains("/src/") && path.ends_with(".rs");
    is_crate_source && !is_test(path) && !path.starts_with(PLATFORM_CRATE)
}

/// Returns what is not portable in `code`, which is a line without its comments and literals.
fn find_linux_name(code: &str) -> Option<&str> {
    if let Some(name) = identifiers(code).find(|name| LINUX_NAMES.contains(name)) {
        return Some(name);
    }
    if let Some(path) = LINUX_PATHS.iter().find(|path| code.contains(**path)) {
        return Some(path);
    }

    let uses_other_libc_item = code.split("libc::").skip(1).any(|rest| {
        let item = identifiers(rest).next().unwrap_or_default();
        !PORTABLE_LIBC_ITEMS.contains(&item)
    });
    uses_other_libc_item.then_some("libc")
}

fn find_kernel_file(line: &str) -> Option<&str> {
    let literal = KERNEL_FILE_LITERALS
        .iter()
        .find(|literal| line.contains(**literal))?;
    Some(literal.trim_matches('"'))
}

/// Splits `code` at each character that cannot be part of an identifier.
fn identifiers(code: &str) -> impl Iterator<Item = &str> {
    code.split(|character: char| !character.is_alphanumeric() && character != '_')
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check};

    fn count_findings(path: &str, text: &str) -> usize {
        let file = SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        check(&file).len()
    }

    #[test]
    fn linux_calls_are_reported_outside_the_platform_crate_and_tests() {
        for code in [
            "fn f() { read(\"/proc/self/stat\") }",
            "fn f() { read(\"/sys/fs/cgroup\") }",
            "fn f() { libc::dlopen(libc::syscall(1)) }",
            "fn f() { rustix::fs::fsync(file) }",
            "use libc::{dlopen, gettid};",
            "use rustix::fs::{Mode, syncfs};",
            "use std::os::linux::fs::MetadataExt;",
            "#[cfg(target_os = \"macos\")]",
        ] {
            assert_eq!(count_findings("crates/a/b/src/c.rs", code), 1, "{code}");
            assert_eq!(count_findings("crates/a/b/src/c/tests.rs", code), 0);
            assert_eq!(count_findings("crates/common/platform/src/c.rs", code), 0);

            let in_test_module = format!("#[cfg(test)]\nmod tests {{\n{code}\n}}\n");
            assert_eq!(count_findings("crates/a/b/src/c.rs", &in_test_module), 0);
        }
    }

    #[test]
    fn comments_similar_names_and_portable_calls_are_allowed() {
        let code =
            "// sendfile, `/proc/self`\nfn send_with_sendfile() { libc::dlopen(\"/processes\") }\n";
        assert_eq!(count_findings("crates/a/b/src/c.rs", code), 0);
    }
}
