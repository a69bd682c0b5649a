//! Finds out how much memory this process may use.
//!
//! The limit is the lowest of the machine's RAM and the limits of the process's cgroup and all of its visible
//! ancestors, in cgroup v1 or v2. The standard library does the same for CPU quotas in `available_parallelism`.

use std::path::Path;

/// Returns the memory available to this process and its children, in bytes. Returns `u64::MAX` if `/proc` is not
/// mounted.
#[must_use]
pub fn memory_limit_bytes() -> u64 {
    lowest_limit(&|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: &dyn Fn(&Path) -> Option<String>) -> u64 {
    let text = |path: &str| read(Path::new(path)).unwrap_or_default();
    let (meminfo, groups, mounts) = (text("/proc/meminfo"), text("/proc/self/cgroup"), text("/proc/self/mountinfo"));
    let ram_kib = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let ram = ram_kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib.saturating_mul(1_024));
    mounts.lines().filter_map(|mount| cgroup_limit(mount, &groups, read)).chain(ram).min().unwrap_or(u64::MAX)
}

/// Returns the lowest memory limit in the cgroup hierarchy that one line of `/proc/self/mountinfo` describes. `groups`
/// is the text of `/proc/self/cgroup`. Returns `None` for other mounts, and if there is no limit.
fn cgroup_limit(mount: &str, groups: &str, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (location, file_system) = mount.split_once(" - ")?;
    let (mut location, mut file_system) = (location.split(' '), file_system.split(' '));
    let (root, mount_point) = (location.nth(3)?, Path::new(location.next()?));
    let has = |list: &str, item: &str| list.split(',').any(|listed| listed == item);
    // In cgroup v2, the controller list is empty. A process above `memory.high` is not killed, but it nearly stops.
    let (controller, files): (&str, &[&str]) = match (file_system.next()?, file_system.nth(1)?) {
        ("cgroup2", _) => ("", &["memory.max", "memory.high"]),
        ("cgroup", options) if has(options, "memory") => ("memory", &["memory.limit_in_bytes"]),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(group)
    })?;
    // A container often mounts only its own part of the hierarchy, which starts at `root`.
    let own_dir = mount_point.join(Path::new(group).strip_prefix(root).ok()?);
    let dirs = own_dir.ancestors().take_while(|dir| dir.starts_with(mount_point));
    let paths = dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)));
    // The value `max` does not parse, and means that there is no limit.
    paths.filter_map(|path| read(&path)?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::lowest_limit;
    use std::path::Path;

    fn limit(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> u64 {
        let proc = [
            ("/proc/meminfo", "MemTotal:   1000 kB\n"),
            ("/proc/self/cgroup", groups),
            ("/proc/self/mountinfo", mounts),
        ];
        lowest_limit(&|path| {
            proc.iter().chain(limits).find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_nested_v2_groups_applies() {
        let mount = "30 24 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";
        let nested =
            [("/cg/pod/app/memory.max", "max\n"), ("/cg/pod/memory.max", "500\n"), ("/cg/other/memory.max", "1")];
        assert_eq!(limit("0::/pod/app\n", mount, &nested), 500);
        assert_eq!(limit("0::/\n", mount, &[("/cg/memory.max", "700\n"), ("/cg/memory.high", "600\n")]), 600);
        assert_eq!(limit("0::/\n", mount, &[("/cg/memory.max", "max\n")]), 1_024_000);
    }

    #[test]
    fn v1_limit_is_found_below_the_mounted_part_of_the_hierarchy() {
        let groups = "5:cpu:/other\n4:memory:/docker/c1/app\n0::/\n";
        let mounts = "37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu\n40 36 0:36 /docker/c1 /cg/memory rw - cgroup cgroup rw,memory\n";
        let unlimited = ("/cg/memory/app/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit(groups, mounts, &[unlimited, ("/cg/memory/memory.limit_in_bytes", "300\n")]), 300);
        assert_eq!(limit(groups, mounts, &[unlimited]), 1_024_000);
        assert_eq!(lowest_limit(&|_| None), u64::MAX);
    }
}
