//! The metrics and the status page of a library node.

use raftyard::machine::Engine;
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, NodeId, Responses};
use raftyard_node::metrics::respond;
use raftyard_testkit::eventually;
use std::io;
use std::time::Duration;

struct Slow;

impl Engine for Slow {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.for_each(|_| std::thread::sleep(Duration::from_millis(20)));
        Ok(())
    }
}

#[test]
fn histograms_show_a_slow_engine_and_the_page_shows_a_failed_group() {
    let cluster = TestCluster::new(1);
    let node = cluster.builder(NodeId(1)).open_engines(|_| Ok(Slow)).unwrap();
    node.create_group(cluster.group_of_all(GroupId(7))).wait().unwrap();
    eventually("a write", || node.group(GroupId(7)).propose("x").wait().ok());
    let get = |path| respond(node.id(), &node.health().wait().unwrap(), path).map(|document| document.body);
    let text = get("/metrics?x=1").unwrap();
    let sum = |name| text.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next()?.parse::<f64>().ok());
    assert!(
        sum("raftyard_proposal_duration_seconds_sum") >= Some(0.02)
            && sum("raftyard_apply_duration_seconds_sum") >= Some(0.02),
        "{text}"
    );
    assert!(text.ends_with("# EOF\n") && get("/other").is_none());
    assert!(get("").unwrap().contains("Node 1: healthy"));
    node.close_group(GroupId(7)).wait().unwrap();
    let page = get("/").unwrap();
    assert!(page.contains("Node 1: needs attention") && page.contains("<td>7<td>failed on this node"), "{page}");
    // scripts/pages/page.sh opens this file in a browser.
    if let Some(path) = std::env::var_os("PAGE_FILE") {
        std::fs::write(path, page).unwrap();
    }
}

#[test]
fn the_page_shows_a_write_that_hangs() {
    let cluster = TestCluster::new(1);
    let node = cluster.builder(NodeId(1)).open_engines(|_| Ok(Slow)).unwrap();
    let mut health = node.health().wait().unwrap();
    for (seconds, expected) in [(0, "healthy"), (600, "needs attention")] {
        health.cores[0].disk.pending_for = Duration::from_secs(seconds);
        assert!(respond(node.id(), &health, "/").unwrap().body.contains(expected));
    }
}
