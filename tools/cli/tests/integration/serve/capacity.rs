//! Changes of a cluster whose nodes are nearly full.

use crate::program::{capture, raftyard};
use crate::serve::harness::{Cluster, IGNORE_HOST};
use crate::serve::memory::info;
use raftyard_testkit::wait_until;

#[test]
fn a_change_is_rejected_until_it_fits_or_is_forced() {
    let mut cluster = Cluster::new();
    cluster.flags.fill(vec!["--replicas=1".to_owned(), "--maxmemory=2mb".to_owned()]);
    cluster.start_all();
    let mut client = cluster.client();
    for key in 0..220 {
        let mut write = redis::cmd("SETRANGE");
        write.arg(format!("key{key}")).arg(20_000).arg("x");
        wait_until("the key is written", || write.exec(&mut client).is_ok());
    }
    let (dir, target) = (cluster.dir().to_owned(), cluster.addresses[0]);
    let run = |line: &str| capture(&mut raftyard(&dir, &format!("cluster {line} --target {target} {IGNORE_HOST}")));
    for change in ["reshard --groups 1", "remove 3", "drain 3", "rebalance --replicas 2"] {
        for (flags, expected) in [("", 1), ("--dry-run", 1), ("--dry-run --force", 0)] {
            let (code, _, errors) = run(&format!("{change} {flags}"));
            assert!(
                code == Some(expected) && errors.contains("of its maxmemory of 2.00 MiB"),
                "{change} {flags}: {errors}"
            );
        }
    }

    // The new node has the default limit, so only it can hold a single group.
    let large = cluster.start_joining_node();
    assert_eq!(run(&format!("add {large}")).0, Some(0));
    let preview = || run("reshard --groups 1 --dry-run");
    wait_until("the resharding is possible", || preview().0 == Some(0));
    assert!(preview().1.lines().any(|row| row.contains(&large.to_string()) && row.contains("4.2")), "{:?}", preview());
    assert_eq!(run("reshard --groups 1").0, Some(0));
    assert!(info(large, "used_memory_dataset") > 4_400_000);

    let (code, _, errors) = run("drain 4 --force");
    assert!(code == Some(0) && errors.contains("warning: not enough memory"), "{errors}");
    assert_eq!(run("drain 4 --undo").0, Some(0));
    let is_relieved = |address: &_| info(*address, "used_memory_dataset") < 100_000;
    wait_until("the group has returned", || cluster.addresses[..3].iter().all(is_relieved));
}
