//! A node must reject filesystems on which its log would lose acknowledged writes or cannot be written. Each test mounts such a
//! filesystem in private namespaces for one node process. If the system does not allow that, the test is skipped.

use super::process_output::{assert_mentions, node_command, outcome};
use super::{config, open};
use crate::support::process::output_of;
use raftyard_testkit::cluster::temp_dir;
use raftyard_testkit::skip;
use std::path::Path;
use std::process::{Command, Output};

/// Runs the shell script `mounts` in `dir`, starts a node in `dir/data_dir`, and returns its one-line error. Returns `None` if the
/// system does not allow these mounts.
fn startup_error(namespaces: &str, dir: &Path, mounts: &str, data_dir: &str) -> Option<String> {
    run_node(namespaces, dir, mounts, data_dir).map(|output| outcome(&output).expect_err("startup must fail"))
}

fn run_node(namespaces: &str, dir: &Path, mounts: &str, data_dir: &str) -> Option<Output> {
    let node = node_command(&config(&dir.join(data_dir)));
    let script = format!("cd \"$0\"\n{mounts}\ncd /\necho mounted\nexec \"$@\"");
    let mut unshare = Command::new("unshare");
    unshare.args([namespaces, "sh", "-ec", &script]).arg(dir).arg(node.get_program()).args(node.get_args());
    unshare.envs(node.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let Ok(output) = output_of(&mut unshare) else {
        skip("unshare(1) is not installed");
        return None;
    };
    if !String::from_utf8_lossy(&output.stdout).contains("mounted") {
        skip(format!("the mounts failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
        return None;
    }
    Some(output)
}

const IN_USER_NAMESPACE: &str = "-rm";

#[test]
fn overlay_on_tmpfs_is_rejected() {
    let dir = temp_dir();
    let mounts = "mkdir memory node; mount -t tmpfs tmpfs memory; cd memory; mkdir lower upper work
        mount -t overlay overlay -o userxattr,lowerdir=lower,upperdir=upper,workdir=work ../node";
    let Some(line) = startup_error(IN_USER_NAMESPACE, dir.path(), mounts, "node/data") else { return };
    assert_mentions(&line, &["node/data", "in memory (an overlay on tmpfs)"]);
}

#[test]
fn volatile_overlay_is_rejected() {
    let dir = temp_dir();
    let mounts = "mkdir lower upper work node
        mount -t overlay overlay -o volatile,userxattr,lowerdir=lower,upperdir=upper,workdir=work node";
    let Some(line) = startup_error(IN_USER_NAMESPACE, dir.path(), mounts, "node/data") else { return };
    assert_mentions(&line, &["node/data", "mounted volatile"]);
}

/// A log can be on a separate filesystem. The failed startup must not modify the rest of the data directory.
#[test]
fn log_on_tmpfs_is_rejected() {
    let dir = temp_dir();
    drop(open(config(&dir.path().join("data"))).expect("startup succeeds"));
    let mounts = "mount -t tmpfs tmpfs data/wal-0";
    let Some(line) = startup_error(IN_USER_NAMESPACE, dir.path(), mounts, "data") else { return };
    assert_mentions(&line, &["data/wal-0", "in memory (tmpfs)"]);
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
    let Some(line) = startup_error("-m", dir.path(), mounts, "node/data") else { return };
    assert_mentions(&line, &["node/data", "blocks of 16384 bytes"]);
}

/// Only root can mount a disk image.
#[test]
fn filesystem_that_may_ignore_fsync_gets_no_new_data_unless_it_is_trusted() {
    let dir = temp_dir();
    let setup = "truncate -s 256M image; mkfs.ext4 -q image; mkdir node";
    let mount = "mount -o loop,nobarrier image node";

    let Some(line) = startup_error("-m", dir.path(), &format!("{setup}; {mount}"), "node/data") else { return };
    assert_mentions(&line, &["node/data", "nobarrier", "RAFTYARD_TRUST_FSYNC=1"]);

    let linked = format!("{mount}; mkdir node/log other; ln -s ../node/log other/wal-0");
    let line = startup_error("-m", dir.path(), &linked, "other").expect("the mount has worked before");
    assert_mentions(&line, &["other/wal-0", "nobarrier"]);

    let run = |script: &str| run_node("-m", dir.path(), script, "node/data").expect("the mount has worked before");
    assert!(outcome(&run(mount)).is_err(), "a rejected directory is still new");
    outcome(&run(&format!("{mount}; export RAFTYARD_TRUST_FSYNC=1"))).expect("the filesystem is trusted");

    let existing = run(mount);
    assert!(existing.status.success(), "{existing:?}");
    assert_mentions(&String::from_utf8_lossy(&existing.stderr), &["WARN", "nobarrier"]);
}
