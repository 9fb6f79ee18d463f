//! Describes the host and the build of a run. Any fact that the system does not report is "unknown".

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// Facts by name.
pub(super) type Environment = BTreeMap<String, String>;

/// Describes this host, including the disk that `directory` is on.
pub(super) fn describe(directory: &Path) -> Environment {
    let device = directory.metadata().map_or(0, |metadata| metadata.dev());
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A partition uses the queue of its parent disk.
    let queue = |name| ["", "../"].iter().find_map(|up| read(&format!("/sys/dev/block/{device}/{up}queue/{name}")));
    let mounts = read("/proc/self/mounts").zip(directory.canonicalize().ok());
    let facts = [
        ("kernel", read("/proc/sys/kernel/osrelease")),
        ("cpu", Some(cpu_model().unwrap_or_else(|| std::env::consts::ARCH.to_owned()))),
        ("filesystem", mounts.and_then(|(mounts, directory)| filesystem(&mounts, &directory))),
        ("device_cache", queue("write_cache")),
        ("device_fua", queue("fua").map(|fua| if fua == "0" { "no" } else { "yes" }.to_owned())),
        ("build", Some(if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned())),
        ("commit", option_env!("RAFTYARD_COMMIT").map(str::to_owned).or_else(commit_of_source)),
    ];
    facts.into_iter().map(|(name, fact)| (name.to_owned(), fact.unwrap_or_else(|| "unknown".to_owned()))).collect()
}

fn read(path: &str) -> Option<String> {
    Some(std::fs::read_to_string(path).ok()?.trim().to_owned())
}

fn cpu_model() -> Option<String> {
    let info = read("/proc/cpuinfo")?;
    Some(info.lines().find(|line| line.starts_with("model name"))?.split_once(':')?.1.trim().to_owned())
}

/// Type and options of the innermost mount above `directory`. Options with paths are omitted, because reports are
/// shared with others.
fn filesystem(mounts: &str, directory: &Path) -> Option<String> {
    let above = mounts.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, point, kind, options, ..] if directory.starts_with(point.replace("\\040", " ")) => {
            Some((point, kind, options))
        }
        _ => None,
    });
    let (_, kind, options) = above.max_by_key(|(point, ..)| point.len())?;
    Some(format!("{kind} ({})", options.split(',').filter(|it| !it.contains('/')).collect::<Vec<_>>().join(", ")))
}

/// Returns the current commit of the source tree. A build script would be more accurate, but it would rebuild the
/// library after every commit.
fn commit_of_source() -> Option<String> {
    // A vendored copy of this package has another path, and the repository around it is not Raftyard's.
    let source = Path::new(env!("CARGO_MANIFEST_DIR").strip_suffix("tools/bench")?);
    let source = Some(source).filter(|source| source.join(".git").exists())?;
    let output = Command::new("git").current_dir(source).args(["describe", "--always", "--dirty"]).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    Some(format!("{} (source tree at run time)", commit.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_is_reported() {
        let mounts = "a /my\\040data xfs rw,logdev=/dev/b,noatime 0 0\nb / ext4 rw 0 0\nc /my tmpfs rw 0 0";
        assert_eq!(filesystem(mounts, Path::new("/my data/x")).as_deref(), Some("xfs (rw, noatime)"));
        assert_eq!(filesystem(mounts, Path::new("/myself")).as_deref(), Some("ext4 (rw)"));
    }
}
