//! Backups of a cluster without a majority, compressed archives, and the permissions of both.

use crate::cluster::Cluster;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// Checks that only the owner can read a directory and the files in it.
fn assert_private(directory: &Path) {
    let files = directory.read_dir().expect("it exists").map(|entry| entry.expect("an entry").path());
    for path in files.chain([directory.to_owned()]) {
        assert_eq!(path.metadata().expect("it exists").mode() & 0o077, 0, "{}", path.display());
    }
}

#[test]
fn a_stopped_survivor_is_backed_up_with_its_whole_log_and_restored_from_a_compressed_archive() {
    let mut old = Cluster::start();
    let home = old.home.path().to_owned();
    let run = |cluster: &Cluster, line: &str, code| {
        let ended = cluster.run(line);
        let said = String::from_utf8([ended.stdout, ended.stderr].concat()).expect("text");
        assert_eq!(ended.status.code(), Some(code), "{line}: {said}");
        said
    };
    // Every write needs node 1, because node 3 is down. The log of node 3 lacks all of them.
    old.kill(2);
    old.fill();
    assert!(run(&old, "backup early --data-dir raftyard-1", 1).contains("raftyard-1"));
    (0..2).for_each(|place| old.kill(place));
    let record = std::fs::read(home.join("raftyard-1/cluster.json")).expect("it exists");
    assert!(!run(&old, "backup saved --data-dir raftyard-3 --data-dir raftyard-1", 0).contains("FORCED"));
    assert_eq!(std::fs::read(home.join("raftyard-1/cluster.json")).expect("it exists"), record);
    assert_private(&home.join("saved"));

    let mut new = Cluster::new();
    let archive = new.home.path().join("saved.tar.gz");
    let packed = Command::new("tar").arg("-czf").arg(&archive).arg("saved").current_dir(&home).status();
    assert!(packed.expect("every system has it").success());
    let bytes = std::fs::read(&archive).expect("it exists");
    for length in [bytes.len() / 2, bytes.len() - 1] {
        std::fs::write(new.home.path().join("short.tar.gz"), &bytes[..length]).expect("written");
        run(&new, "restore short.tar.gz --check", 4);
    }
    let said = run(&new, "restore saved.tar.gz --data-dir raftyard-1 --data-dir raftyard-2 --data-dir raftyard-3", 0);
    assert!(said.contains("from survivors of cluster") && said.contains(env!("CARGO_PKG_VERSION")), "{said}");
    ["raftyard-1", "raftyard-1/restore.tmp"].iter().for_each(|name| assert_private(&new.home.path().join(name)));
    new.flags.fill(vec!["--replicas=1".to_owned()]);
    (0..3).for_each(|place| new.spawn(place));
    new.assert_full(0);

    // With one replica, a survivor has only its share of the groups.
    new.kill(0);
    assert!(run(&new, "backup part --data-dir raftyard-1", 3).contains("10 groups have no replica"));
    run(&new, "restore part --check", 0);
}
