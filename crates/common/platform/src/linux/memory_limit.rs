//! Finds out how much memory this process may use, and how much of it is left.
//!
//! The limit is the lowest of the machine's RAM and the limits of the process's cgroup and all of its visible
//! ancestors, in cgroup v1 or v2. The standard library does the same for CPU quotas in `available_parallelism`.

use crate::usage::MemoryUsage;
use std::path::{Path, PathBuf};

/// Returns the memory available to this process and its children, in bytes. Returns `u64::MAX` if `/proc` is not
/// mounted.
#[must_use]
pub fn memory_limit_bytes() -> u64 {
    lowest_limit(&|path| std::fs::read_to_string(path).ok())
}

/// Samples the memory of the machine and of the process's cgroups. Returns `None` if `/proc` is not mounted. A call
/// reads several small files, so do not make one for each request.
#[must_use]
pub fn memory_usage() -> Option<MemoryUsage> {
    lowest_usage(&|path| std::fs::read_to_string(path).ok())
}

/// The names under which one cgroup version reports memory.
struct CgroupFiles {
    limits: &'static [&'static str],
    usage: &'static str,
    /// The keys in `memory.stat` that add up to the page cache.
    cache_keys: [&'static str; 2],
}

const CGROUP_V1: CgroupFiles = CgroupFiles {
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    cache_keys: ["total_active_file", "total_inactive_file"],
};
/// A process above `memory.high` is not killed, but it nearly stops.
const CGROUP_V2: CgroupFiles = CgroupFiles {
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    cache_keys: ["active_file", "inactive_file"],
};

/// A cgroup that contains this process and has a memory limit.
struct LimitedCgroup {
    dir: PathBuf,
    files: &'static CgroupFiles,
    limit_bytes: u64,
}

impl LimitedCgroup {
    /// Returns the cgroup's free memory, and the memory that is available if its page cache is reclaimed too.
    fn usage(&self, read: &dyn Fn(&Path) -> Option<String>) -> MemoryUsage {
        // A cgroup whose usage cannot be read counts as full.
        let used_bytes =
            read_number(&self.dir.join(self.files.usage), read).unwrap_or(self.limit_bytes);
        let free_bytes = self.limit_bytes.saturating_sub(used_bytes);

        let stat = read(&self.dir.join("memory.stat")).unwrap_or_default();
        let cache_bytes: u64 = self
            .files
            .cache_keys
            .iter()
            .filter_map(|key| number_after(&stat, key))
            .sum();

        MemoryUsage {
            limit_bytes: self.limit_bytes,
            free_bytes,
            available_bytes: free_bytes.saturating_add(cache_bytes),
        }
    }
}

fn lowest_limit(read: &dyn Fn(&Path) -> Option<String>) -> u64 {
    let ram =
        read(Path::new("/proc/meminfo")).and_then(|meminfo| meminfo_bytes(&meminfo, "MemTotal:"));
    limited_cgroups(read)
        .iter()
        .map(|cgroup| cgroup.limit_bytes)
        .chain(ram)
        .min()
        .unwrap_or(u64::MAX)
}

fn lowest_usage(read: &dyn Fn(&Path) -> Option<String>) -> Option<MemoryUsage> {
    let meminfo = read(Path::new("/proc/meminfo"))?;
    let mut lowest = MemoryUsage {
        limit_bytes: meminfo_bytes(&meminfo, "MemTotal:")?,
        free_bytes: meminfo_bytes(&meminfo, "MemFree:")?,
        available_bytes: meminfo_bytes(&meminfo, "MemAvailable:")?,
    };

    for cgroup in limited_cgroups(read) {
        let usage = cgroup.usage(read);
        lowest.limit_bytes = lowest.limit_bytes.min(usage.limit_bytes);
        lowest.free_bytes = lowest.free_bytes.min(usage.free_bytes);
        lowest.available_bytes = lowest.available_bytes.min(usage.available_bytes);
    }

    Some(lowest)
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<u64> {
    number_after(meminfo, key).map(|kib| kib.saturating_mul(1_024))
}

/// Returns the number on the line of `text` whose first word is `key`.
fn number_after(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        if words.next()? == key {
            words.next()?.parse().ok()
        } else {
            None
        }
    })
}

fn read_number(path: &Path, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    read(path)?.trim().parse().ok()
}

fn limited_cgroups(read: &dyn Fn(&Path) -> Option<String>) -> Vec<LimitedCgroup> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();

    mounts
        .lines()
        .filter_map(|mount| limited_cgroups_of_mount(mount, &groups, read))
        .flatten()
        .collect()
}

/// Returns the cgroups with a memory limit in the hierarchy that one line of `/proc/self/mountinfo` describes. `groups`
/// is the text of `/proc/self/cgroup`. Returns `None` for other mounts.
fn limited_cgroups_of_mount(
    mount: &str,
    groups: &str,
    read: &dyn Fn(&Path) -> Option<String>,
) -> Option<Vec<LimitedCgroup>> {
    let mount = CgroupMount::parse(mount)?;
    let group = process_cgroup(groups, mount.controller)?;

    // A container often mounts only its own part of the hierarchy, which starts at `root`.
    let group_dir = mount
        .point
        .join(Path::new(group).strip_prefix(mount.root).ok()?);

    let mut limited = Vec::new();
    for dir in group_dir
        .ancestors()
        .take_while(|dir| dir.starts_with(mount.point))
    {
        // The value `max` does not parse, and means that there is no limit.
        let limits = mount
            .files
            .limits
            .iter()
            .filter_map(|file| read_number(&dir.join(file), read));
        if let Some(limit_bytes) = limits.min() {
            limited.push(LimitedCgroup {
                dir: dir.to_owned(),
                files: mount.files,
                limit_bytes,
            });
        }
    }

    Some(limited)
}

/// A mounted cgroup hierarchy that accounts for memory.
struct CgroupMount<'a> {
    /// The cgroup that is mounted at `point`.
    root: &'a str,
    point: &'a Path,
    /// The controller under which `/proc/self/cgroup` lists the hierarchy.
    controller: &'static str,
    files: &'static CgroupFiles,
}

impl CgroupMount<'_> {
    /// Parses a line of the form `ID PARENT DEVICE ROOT MOUNT_POINT ... - TYPE SOURCE OPTIONS`.
    fn parse(line: &str) -> Option<CgroupMount<'_>> {
        let (location, file_system) = line.split_once(" - ")?;

        let mut location = location.split(' ');
        let root = location.nth(3)?;
        let point = Path::new(location.next()?);

        let mut file_system = file_system.split(' ');
        let file_system_type = file_system.next()?;
        let options = file_system.nth(1)?;
        let (controller, files) = match file_system_type {
            // In cgroup v2, the controller list is empty.
            "cgroup2" => ("", &CGROUP_V2),
            "cgroup" if list_contains(options, "memory") => ("memory", &CGROUP_V1),
            _ => return None,
        };

        Some(CgroupMount {
            root,
            point,
            controller,
            files,
        })
    }
}

/// Returns this process's cgroup for `controller`. Each line of `groups` has the form `ID:CONTROLLERS:CGROUP`.
fn process_cgroup<'a>(groups: &'a str, controller: &str) -> Option<&'a str> {
    groups.lines().find_map(|line| {
        let (_id, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        list_contains(controllers, controller).then_some(group)
    })
}

fn list_contains(list: &str, item: &str) -> bool {
    list.split(',').any(|listed| listed == item)
}

#[cfg(test)]
mod tests {
    use super::{MemoryUsage, lowest_limit, lowest_usage};
    use std::path::Path;

    fn limit(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> u64 {
        let proc = [
            ("/proc/meminfo", "MemTotal:   1000 kB\n"),
            ("/proc/self/cgroup", groups),
            ("/proc/self/mountinfo", mounts),
        ];
        lowest_limit(&|path| {
            proc.iter()
                .chain(limits)
                .find(|(name, _)| Path::new(name) == path)
                .map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_nested_v2_groups_applies() {
        let mount = "30 24 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";
        let nested = [
            ("/cg/pod/app/memory.max", "max\n"),
            ("/cg/pod/memory.max", "500\n"),
            ("/cg/other/memory.max", "1"),
        ];
        assert_eq!(limit("0::/pod/app\n", mount, &nested), 500);
        assert_eq!(
            limit(
                "0::/\n",
                mount,
                &[("/cg/memory.max", "700\n"), ("/cg/memory.high", "600\n")]
            ),
            600
        );
        assert_eq!(
            limit("0::/\n", mount, &[("/cg/memory.max", "max\n")]),
            1_024_000
        );
    }

    #[test]
    fn usage_is_the_lowest_of_machine_and_cgroup() {
        let usage = |limit: &str, current: &str| {
            let files = [
                (
                    "/proc/meminfo",
                    "MemTotal:  1000 kB\nMemFree:  100 kB\nMemAvailable:  800 kB\n",
                ),
                ("/proc/self/cgroup", "0::/app\n"),
                (
                    "/proc/self/mountinfo",
                    "30 24 0:26 / /cg rw - cgroup2 cgroup2 rw\n",
                ),
                ("/cg/app/memory.max", limit),
                ("/cg/app/memory.current", current),
                (
                    "/cg/app/memory.stat",
                    "anon 7\ninactive_file 200\nactive_file 30\n",
                ),
            ];
            let find = |path: &Path| {
                files
                    .iter()
                    .find(|(name, _)| Path::new(name) == path)
                    .map(|file| file.1.to_owned())
            };
            let MemoryUsage {
                limit_bytes,
                free_bytes,
                available_bytes,
            } = lowest_usage(&find).unwrap();
            (limit_bytes, free_bytes, available_bytes)
        };
        assert_eq!(usage("max\n", "400\n"), (1_024_000, 102_400, 819_200));
        assert_eq!(usage("500\n", "400\n"), (500, 100, 330));
        assert_eq!(usage("500\n", "600\n"), (500, 0, 230));
        assert_eq!(usage("900000\n", "400\n"), (900_000, 102_400, 819_200));
        assert_eq!(lowest_usage(&|_| None), None);
    }

    #[test]
    fn v1_limit_is_found_below_the_mounted_part_of_the_hierarchy() {
        let groups = "5:cpu:/other\n4:memory:/docker/c1/app\n0::/\n";
        let mounts = "37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu\n40 36 0:36 /docker/c1 /cg/memory rw - cgroup cgroup rw,memory\n";
        let unlimited = (
            "/cg/memory/app/memory.limit_in_bytes",
            "9223372036854771712\n",
        );
        assert_eq!(
            limit(
                groups,
                mounts,
                &[unlimited, ("/cg/memory/memory.limit_in_bytes", "300\n")]
            ),
            300
        );
        assert_eq!(limit(groups, mounts, &[unlimited]), 1_024_000);
        assert_eq!(lowest_limit(&|_| None), u64::MAX);
    }
}
