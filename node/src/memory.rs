//! Finds out how much memory the process uses, and how much it may use.

use rustix::process::{Resource, getrlimit};
use std::path::Path;

/// The smallest of the host's memory, the limits of the process's cgroups, and its resource limits.
#[must_use]
pub fn available_memory() -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let address_space =
        getrlimit(Resource::As).current.map(|bytes| bytes.saturating_sub(unusable_bytes(&read).unwrap_or(0)));
    [host_bytes(&read), cgroup_bytes(&read), address_space, getrlimit(Resource::Data).current]
        .into_iter()
        .flatten()
        .min()
}

/// The resident size of the process's heap and stacks.
#[must_use]
pub fn resident_memory() -> Option<u64> {
    field_bytes(&std::fs::read_to_string("/proc/self/status").ok()?, "RssAnon:")
}

/// The address space that cannot hold data, such as code and reserved ranges.
fn unusable_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let status = read(Path::new("/proc/self/status"))?;
    field_bytes(&status, "VmSize:")?.checked_sub(field_bytes(&status, "VmData:")?)
}

fn host_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    field_bytes(&read(Path::new("/proc/meminfo"))?, "MemTotal:")
}

/// Parses a line such as `MemTotal:  2048 kB`.
fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let kib = text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of the process's cgroup and its ancestors, in version 1 or 2 of the cgroup filesystem.
///
/// A container without a cgroup namespace sees the host's path of its cgroup, but has that cgroup mounted as the root.
/// The search reaches the root, so it covers this case too.
fn cgroup_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup"))?;
    let limits = memberships.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, names): (_, &[_]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let directories = Path::new(path.trim_start_matches('/')).ancestors().map(|path| Path::new(root).join(path));
        let files = directories.flat_map(|directory| names.iter().map(move |name| directory.join(name)));
        files.filter_map(|file| read(&file)?.trim().parse::<u64>().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let limit = |files: &[(&str, &str)]| {
            cgroup_bytes(&|path| {
                files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| format!("{text}\n"))
            })
        };
        let unified = ("/proc/self/cgroup", "0::/a/b");
        let own = ("/sys/fs/cgroup/a/b/memory.max", "max");
        assert_eq!(limit(&[unified, own]), None);
        assert_eq!(limit(&[unified, own, ("/sys/fs/cgroup/a/memory.max", "700")]), Some(700));
        assert_eq!(
            limit(&[unified, ("/sys/fs/cgroup/a/b/memory.high", "5"), ("/sys/fs/cgroup/memory.max", "9")]),
            Some(5)
        );
        let legacy = ("/proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/docker/1f\n0::/");
        assert_eq!(limit(&[legacy, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "300")]), Some(300));
    }

    #[test]
    fn the_memory_of_the_host_is_read_in_kibibytes() {
        let host = host_bytes(&|_| Some("MemTotal:        2048000 kB\nMemFree: 1 kB\n".to_owned()));
        assert_eq!(host, Some(2_048_000 * 1024));
    }
}
