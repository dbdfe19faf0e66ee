//! Reads the memory limit of this process from Linux's control groups, in version 1 or 2.

use std::fs;
use std::path::Path;

/// Version 1 shows a missing limit as a number near 2^63, which depends on the size of a page.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// Returns the memory limit in bytes, or `None` if there is none or the system does not tell.
pub(super) fn memory_limit() -> Option<u64> {
    lowest_limit(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// Returns the lowest memory limit of the `groups` and their ancestors. Each line of `groups` has the form
/// `ID:CONTROLLERS:PATH`, and lists no controllers in version 2.
fn lowest_limit(groups: &str, mount: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let file = if controllers.is_empty() {
            "memory.max"
        } else if controllers.split(',').any(|controller| controller == "memory") {
            "memory.limit_in_bytes"
        } else {
            continue;
        };

        // A container may have its own group mounted as the root. Only the last ancestor exists then.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            if let Ok(text) = fs::read_to_string(mount.join(controllers).join(ancestor).join(file)) {
                limits.extend(text.trim().parse::<u64>());
            }
        }
    }
    limits.into_iter().min().filter(|&bytes| bytes < UNLIMITED_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        lowest_limit(groups, mount.path())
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
