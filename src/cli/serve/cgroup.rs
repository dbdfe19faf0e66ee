//! Reads the memory limit of this process from Linux's control groups, in version 1 or 2.

use std::fs;
use std::path::Path;

/// Version 1 shows a missing limit as a number near 2^63, which depends on the size of a page.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// Returns the memory limit in bytes, or `None` if there is none or the system does not tell.
pub(super) fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    lowest_limit(&groups, &mounts, Path::new("/sys/fs/cgroup"))
}

/// Returns the lowest memory limit of the `groups` and their ancestors. Each line of `groups` has the form
/// `ID:CONTROLLERS:PATH`, and lists no controllers in version 2. `mounts` has the format of `mountinfo`.
fn lowest_limit(groups: &str, mounts: &str, top: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        if !controllers.is_empty() && !controllers.split(',').any(|controller| controller == "memory") {
            continue;
        }

        // A container may have its own group mounted as the root.
        let mount = top.join(controllers);
        let root = mounted_group(mounts, &mount).filter(|root| Path::new(group).starts_with(root));
        let Ok(group) = Path::new(group).strip_prefix(root.unwrap_or("/")) else { continue };
        for ancestor in group.ancestors() {
            limits.extend(limits_of(&mount.join(ancestor)));
        }
    }
    limits.into_iter().min().filter(|&bytes| bytes < UNLIMITED_BYTES_MIN)
}

/// Returns the group that is mounted at `mount`.
fn mounted_group<'a>(mounts: &'a str, mount: &Path) -> Option<&'a str> {
    // A later mount hides an earlier one.
    mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let (group, place) = (fields.next()?, fields.next()?);
        (Path::new(place) == mount).then_some(group)
    })
}

/// Returns the limits in the directory of one group.
fn limits_of(group: &Path) -> Vec<u64> {
    let read = |name| fs::read_to_string(group.join(name)).unwrap_or_default();
    // Beyond `memory.high`, a process is not killed, but throttled until it hardly responds.
    let mut limits = Vec::from(["memory.max", "memory.high", "memory.limit_in_bytes"].map(read));

    // Version 1 also shows the limit of the ancestors that a container cannot see.
    let statistics = read("memory.stat");
    let inherited = statistics.lines().filter_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    limits.extend(inherited.map(str::to_owned));
    limits.iter().filter_map(|text| text.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_below("/", groups, files)
    }

    /// `root` is the group at which version 1's memory controller is mounted.
    fn limit_below(root: &str, groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        let mounts =
            format!("40 30 0:36 {root} {}/memory ro - cgroup cgroup rw,memory\n", mount.path().display());
        lowest_limit(groups, &mounts, mount.path())
    }

    #[test]
    fn throttling_and_limits_above_or_inside_a_container_count() {
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "max"), ("a/memory.high", "100")]), Some(100));
        let above = ("memory/memory.stat", "rss 1\nhierarchical_memory_limit 200");
        assert_eq!(limit_below("/task/box", "4:memory:/task/box\n", &[above]), Some(200));
        let inside = ("memory/store.service/memory.limit_in_bytes", "300");
        assert_eq!(limit_below("/box", "4:memory:/box/store.service\n", &[inside]), Some(300));
    }

    #[test]
    fn version_2_has_the_lowest_limit_of_a_group_and_its_ancestors() {
        let groups = "0::/pod/server\n";
        assert_eq!(limit(groups, &[("pod/server/memory.max", "100"), ("pod/memory.max", "200")]), Some(100));
        assert_eq!(limit(groups, &[("pod/server/memory.max", "max"), ("pod/memory.max", "200")]), Some(200));
        assert_eq!(limit(groups, &[("pod/server/memory.max", "max"), ("other/memory.max", "1")]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "300")]), Some(300));
    }

    #[test]
    fn version_1_has_the_limit_of_the_memory_controller() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/a:b\n0::/\n";
        let own = "memory/docker/a:b/memory.limit_in_bytes";
        assert_eq!(limit(groups, &[(own, "100"), ("memory/other/memory.limit_in_bytes", "1")]), Some(100));
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "200")]), Some(200), "in a container");
        assert_eq!(limit(groups, &[(own, "9223372036854771712")]), None);
    }

    #[test]
    fn unknown_content_means_no_limit() {
        assert_eq!(limit("", &[]), None);
        assert_eq!(limit("nonsense\n0::/\n", &[("memory.max", "much")]), None);
    }
}
