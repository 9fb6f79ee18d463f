//! Tests the page with untrusted text, and with more groups than `raftyard serve` has slots.

use super::super::problems;
use super::super::sample::{Sample, Samples};
use super::super::status::{NodeRow, Phase, Resharding, Stage, UnhealthyGroup};
use super::*;
use crate::membership::View;
use crate::problem::Problem;
use crate::slots::Slots;
use raftyard_node::settings::NodeConfig;
use raftyard_node::{
    Commands, Configuration, GroupConfig, GroupId, Member, NodeBuilder, NodeId, ReplicaId, Responses, StateMachine,
};
use std::time::{Duration, Instant};

#[test]
fn untrusted_text_is_escaped() {
    let text = || "<u>\x1b[2J".to_owned();
    let status = Status {
        version: text(),
        io_driver: Some(text()),
        nodes: vec![NodeRow { address: text(), zone: text(), version: text(), ..NodeRow::default() }],
        problems: vec![Problem { message: text(), ..Problem::default() }],
        ..Status::default()
    };
    let page = Page(&status).to_string();
    assert_eq!((page.matches("<u>").count(), page.matches("&lt;u&gt;").count()), (0, 6));
    assert!(!status.to_string().contains('\x1b') && !status.summary().contains('\x1b'));
}

#[test]
fn dead_nodes_and_failing_requests_are_coloured() {
    let nodes = [(1, true), (2, false)].map(|(node, up)| NodeRow { node, up, ..NodeRow::default() });
    let mut status = Status { nodes: nodes.into(), ..Status::default() };
    status.writes.errors_per_second = 24.0;
    let page = Page(&status).to_string();
    let coloured: Vec<_> = page.lines().filter_map(|line| line.strip_prefix(r#"<tr class="bad">"#)).collect();
    assert!(coloured.len() == 2 && coloured[0].starts_with("<td>2</td><td>DOWN"), "{page}");
    assert!(coloured[1].starts_with("<td>writes</td><td>0") && coloured[1].contains("<td>24"), "{page}");
}

#[test]
fn groups_with_the_same_problem_share_a_row_and_have_short_numbers() {
    let slots = Slots::new(4);
    let row = |(group_index, problem): (usize, &str)| UnhealthyGroup {
        group: slots.group(group_index).0,
        slots: (group_index < 4).then(|| slots.range(group_index).into_inner()),
        problem: problem.to_owned(),
    };
    let unhealthy = [(1, "a"), (2, "b"), (4, "a"), (0, "a"), (3, "a")].map(row).into();
    let status = Status { unhealthy, ..Status::default() };
    let section = sections(&status).find(|section| section.title.contains("attention")).expect("it has rows");
    assert_eq!(section.lines[1..], [["1-2, 4, topology", "0-8191, 12288-16383", "a"], ["3", "8192-12287", "b"]]);
}

#[test]
fn a_resharding_shows_its_progress_its_generations_and_the_runbook_of_its_problem() {
    let (old, new) = (Slots::new(2), Slots::new(4).with_generation(1));
    let row = |(slots, group_index): (Slots, usize)| UnhealthyGroup {
        group: slots.group(group_index).0,
        slots: (group_index < 2).then(|| slots.range(group_index).into_inner()),
        problem: "a".to_owned(),
    };
    let resharding = Some(Resharding {
        groups: 4,
        moved_slots: 4096,
        stalled_seconds: 60,
        stage: Some(Stage::Moving),
        old_groups: 2,
        old_without_leader: 0,
        new_without_leader: 1,
    });
    let unhealthy = [(new, 1), (old, 0), (old, 2), (new, 0), (old, 1)].map(row).into();
    let mut status = Status { phase: Phase::Serving, unhealthy, resharding, ..Status::default() };
    status.problems = problems::find(&status, Duration::ZERO);
    let rows = |title| sections(&status).find(|section| section.title.contains(title)).expect("it has rows").lines;
    assert_eq!(
        rows("attention")[1..],
        [["topology", "-", "a"], ["old 1-2", "0-16383", "a"], ["new 1-2", "0-8191", "a"]]
    );
    assert_eq!(rows("stage 2")[1..], [["old", "2", "0", "4096-16383", "75.0%"], ["new", "4", "1", "0-4095", "25.0%"]]);
    let page = Page(&status).to_string();
    assert!(page.contains(r#"<progress value="4096" max="16384""#));
    assert!([page, status.to_string()].iter().all(|text| text.contains("see docs/server/runbooks/resharding.md")));
}

struct Idle;

impl StateMachine for Idle {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

/// Leaves the page in the file that `PAGE_FILE` names.
#[test]
#[ignore = "scripts/pages/page.sh runs it, and opens the page in a browser"]
fn a_hundred_thousand_groups_make_a_small_page() {
    const LED: u64 = 99_980;
    let (home, own) = (tempfile::tempdir().expect("a directory"), NodeId(1));
    let listen = ([127, 0, 0, 1], 0).into();
    let config = NodeConfig { node: own, data_dir: home.path().join("data"), listen, ..NodeConfig::default() };
    let node = NodeBuilder::from_settings(config, Default::default()).open(|_| Idle).expect("a node");
    let alone = Configuration::new(vec![Member { replica: ReplicaId(1), node: own }]).expect("one member");
    let group = |id| GroupConfig { group: GroupId(id), configuration: alone.clone(), preferred_leader: None };
    node.create_groups((1..=LED).map(group).collect()).wait().expect("new groups");
    // These groups never get a leader.
    (LED + 1..=100_000).for_each(|id| node.join_group(GroupId(id), ReplicaId(2)).wait().expect("a new group"));
    let created = Instant::now();
    while node.health().wait().expect("it runs").groups.led < LED {
        assert!(created.elapsed() < Duration::from_secs(60), "the groups elect their leaders");
    }

    let started_at = Instant::now();
    let health = node.health().wait().expect("it runs");
    println!("the health of 100,000 groups took {:?}", started_at.elapsed());
    assert_eq!((health.groups.led, health.groups.leaderless), (LED, 20));

    let sample = Sample { health: health.into(), ..Sample::default() };
    let mut status = Status { phase: Phase::Serving, ..Samples::default().status(&sample, own, &View::default()) };
    status.problems = problems::find(&status, Duration::ZERO);
    let page = Page(&status).to_string();
    assert!(page.contains("100,000 groups") && page.len() < 16 << 10, "{page}");
    if let Some(path) = std::env::var_os("PAGE_FILE") {
        std::fs::write(path, page).expect("a file");
    }
}
