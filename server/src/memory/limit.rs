//! Parses `maxmemory`, and finds out how much memory the process may use.

use super::UNLIMITED;
use raftyard_terminal::value::Unit;
use rustix::process::{Resource, getrlimit};
use std::path::Path;
use std::str::FromStr;

/// The smallest limit. A smaller number almost certainly lacks its unit.
const BYTES_MIN: u64 = 1_000_000;
const EXPECTED: &str =
    "a size of at least 1mb such as 512mb or 1.5GiB, a share of the available memory such as 50%, or 0 for no limit";

/// The value of `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Setting {
    Bytes(u64),
    /// A share of the [`available`] memory.
    Percent(f64),
    Unlimited,
}

impl Default for Setting {
    /// The other half is for log entries, requests, replies, snapshots in progress and fragmentation.
    fn default() -> Setting {
        Setting::Percent(50.0)
    }
}

impl Setting {
    pub(super) fn resolve(self, available: Option<u64>) -> u64 {
        match (self, available) {
            (Setting::Bytes(bytes), _) => bytes,
            (Setting::Percent(percent), Some(bytes)) => BYTES_MIN.max((bytes as f64 * percent / 100.0) as u64),
            (Setting::Percent(_), None) | (Setting::Unlimited, _) => UNLIMITED,
        }
    }
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Setting, String> {
        let number = |text: &str| {
            let digits = text.trim().replace('_', "");
            digits.parse::<f64>().ok().filter(|_| !digits.contains(['e', 'E', '-']))
        };
        // A size without a unit may have a fraction, because scripts compute it from the host's memory.
        let bytes =
            Unit::Bytes.parse(text).or_else(|| Some(number(text).filter(|bytes| bytes.is_finite())?.ceil() as u64));
        match (text.strip_suffix('%').and_then(number), bytes) {
            (Some(percent), _) if percent > 0.0 && percent <= 100.0 => Ok(Setting::Percent(percent)),
            (_, Some(0)) => Ok(Setting::Unlimited),
            (_, Some(bytes)) if (BYTES_MIN..i64::MAX as u64).contains(&bytes) => Ok(Setting::Bytes(bytes)),
            _ => Err(EXPECTED.to_owned()),
        }
    }
}

/// The smallest of the host's memory, the limits of the process's cgroups, and its resource limits.
pub(super) fn available() -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let address_space =
        getrlimit(Resource::As).current.map(|bytes| bytes.saturating_sub(unusable_bytes(&read).unwrap_or(0)));
    [host_bytes(&read), cgroup_bytes(&read), address_space, getrlimit(Resource::Data).current]
        .into_iter()
        .flatten()
        .min()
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
    fn sizes_are_accepted_in_the_usual_notations() {
        for (texts, bytes) in [
            (&["512mb", "512MB", "512 MiB", "512Mi", "0.5gb", "536870912", "536_870_912", "524288kb"][..], 512 << 20),
            (&["2g", "2G", "2000m", "2000000000b"], 2_000_000_000),
            (&["25%", "25 %", "1GiB"], 1 << 30),
            (&["0", "0mb"], UNLIMITED),
        ] {
            for text in texts {
                assert_eq!(text.parse::<Setting>().map(|setting| setting.resolve(Some(4 << 30))), Ok(bytes), "{text}");
            }
        }
        for text in ["", "512", "-1", "mb", "1.2.3gb", "1,5gb", "4 gigs", "0%", "101%", "1e9", "99999999tb", "5é"] {
            text.parse::<Setting>().expect_err(text);
        }
    }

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
    fn the_default_is_half_of_the_available_memory() {
        let host = host_bytes(&|_| Some("MemTotal:        2048000 kB\nMemFree: 1 kB\n".to_owned()));
        assert_eq!(Setting::default().resolve(host), 1_024_000 * 1024);
        assert_eq!(Setting::default().resolve(None), UNLIMITED);
    }
}
