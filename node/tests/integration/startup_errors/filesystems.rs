//! A node must reject filesystems on which its log would lose acknowledged writes or cannot be written. Each test mounts such a
//! filesystem in private namespaces for one node process. If the system does not allow that, the test prints a message and is
//! skipped.

use crate::process::{assert_names, node_of, outcome};
use crate::{config, open, temp_dir};
use std::path::Path;
use std::process::Command;

/// Runs the shell script `mounts` in `dir`, starts a node in `dir/place`, and returns its one-line error. Returns `None` if the
/// system does not allow these mounts.
fn complaint(namespaces: &str, dir: &Path, mounts: &str, place: &str) -> Option<String> {
    let (arguments, (name, value)) = node_of(&config(&dir.join(place)));
    let script = format!("cd \"$0\"\n{mounts}\ncd /\necho mounted\nexec \"$@\"");
    let output = Command::new("unshare")
        .args([namespaces, "sh", "-ec", &script])
        .arg(dir)
        .arg(std::env::current_exe().expect("this program"))
        .args(arguments)
        .env(name, value)
        .output();
    let Ok(output) = output else {
        eprintln!("skipped: there is no unshare(1) here");
        return None;
    };
    if !String::from_utf8_lossy(&output.stdout).contains("mounted") {
        eprintln!("skipped: {}", String::from_utf8_lossy(&output.stderr));
        return None;
    }
    Some(outcome(&output).expect_err("it must refuse"))
}

const IN_USER_NAMESPACE: &str = "-rm";

#[test]
fn overlay_on_tmpfs_is_rejected() {
    let dir = temp_dir();
    let mounts = "mkdir memory node; mount -t tmpfs tmpfs memory; cd memory; mkdir lower upper work
        mount -t overlay overlay -o userxattr,lowerdir=lower,upperdir=upper,workdir=work ../node";
    let Some(line) = complaint(IN_USER_NAMESPACE, dir.path(), mounts, "node/data") else { return };
    assert_names(&line, &["node/data", "in memory (an overlay on tmpfs)"]);
}

#[test]
fn volatile_overlay_is_rejected() {
    let dir = temp_dir();
    let mounts = "mkdir lower upper work node
        mount -t overlay overlay -o volatile,userxattr,lowerdir=lower,upperdir=upper,workdir=work node";
    let Some(line) = complaint(IN_USER_NAMESPACE, dir.path(), mounts, "node/data") else { return };
    assert_names(&line, &["node/data", "mounted volatile"]);
}

/// A log can be on a separate filesystem. The failed startup must not modify the rest of the data directory.
#[test]
fn log_on_tmpfs_is_rejected() {
    let dir = temp_dir();
    drop(open(config(&dir.path().join("data"))).expect("starts"));
    let mounts = "mount -t tmpfs tmpfs data/wal-0";
    let Some(line) = complaint(IN_USER_NAMESPACE, dir.path(), mounts, "data") else { return };
    assert_names(&line, &["data/wal-0", "in memory (tmpfs)"]);
    drop(open(config(&dir.path().join("data"))).expect("starts without that mount"));
}

/// Only root can create such a device.
#[test]
fn device_with_large_blocks_is_rejected() {
    let dir = temp_dir();
    let mounts = "truncate -s 1G image; mkdir node
        device=$(losetup --find --show --sector-size 16384 image)
        trap 'losetup -d $device' EXIT
        mkfs.xfs -q -s size=16384 -b size=16384 $device
        mount $device node
        losetup -d $device; trap - EXIT";
    let Some(line) = complaint("-m", dir.path(), mounts, "node/data") else { return };
    assert_names(&line, &["node/data", "blocks of 16384 bytes"]);
}
