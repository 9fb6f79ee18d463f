use super::*;
use crate::catalog::bootstrap;
use crate::config::{ClusterConfig, NodeSpec};
use crate::vitals::{Pace, Progress};

const INTERVAL: Duration = Duration::from_millis(250);
const DOWN_AFTER: Duration = Duration::from_secs(30);

/// Five nodes that poll a leader. A node without vitals is silent.
struct Rig {
    judge: Judge,
    head: Head,
    controls: Controls,
    vitals: OrderedMap<NodeId, Vitals>,
    polls: OrderedMap<NodeId, Poll>,
    handover: Option<Handover>,
    now: Duration,
}

impl Rig {
    fn new() -> Rig {
        let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let head = bootstrap(&ClusterConfig::new((1..=5).map(node))).head;
        let vitals = head.nodes.keys().map(|node| (*node, Vitals { followers: 20, ..Vitals::default() })).collect();
        let now = Duration::ZERO;
        let judge = Judge::new(INTERVAL, false, now);

        let mut rig =
            Rig { judge, head, controls: Controls::default(), vitals, polls: OrderedMap::new(), handover: None, now };
        rig.run(5);
        rig
    }

    fn node(&mut self, id: u64) -> &mut Vitals {
        self.vitals.entry(NodeId(id)).or_default()
    }

    fn silence(&mut self, id: u64) {
        self.vitals.remove(&NodeId(id));
    }

    fn is_down(&self, id: u64) -> bool {
        self.head.nodes[&NodeId(id)].is_down
    }

    fn elect(&mut self) {
        (self.judge, self.polls) = (Judge::new(INTERVAL, false, self.now), OrderedMap::new());
    }

    fn run(&mut self, seconds: u32) -> Judgement {
        let mut judgement = Judgement::default();
        for _ in 0..seconds * 4 {
            self.now += INTERVAL;
            let poll =
                |(node, vitals): (&NodeId, &Vitals)| (*node, Poll { at: self.now, cores: 1, vitals: vitals.clone() });
            self.polls.extend(self.vitals.iter().map(poll));
            let Rig { judge, head, controls, polls, handover, now, .. } = self;
            judgement = judge.judge(Evidence {
                head,
                controls,
                polls,
                handover: handover.as_ref(),
                down_after: DOWN_AFTER,
                now: *now,
            });
            judgement
                .changes
                .iter()
                .for_each(|(node, is_down)| self.head.nodes.get_mut(node).unwrap().is_down = *is_down);
            if judgement.is_complete {
                self.vitals.values_mut().for_each(|vitals| vitals.remembered.clone_from(&judgement.verdicts.memory));
            }
        }
        judgement
    }
}

type Fault = fn(&mut Rig);

/// Each fault of node 5, and its condition.
const FAULTS: [(Fault, NodeCondition); 9] = [
    (|rig| rig.silence(5), NodeCondition::Silent),
    (|rig| rig.node(5).storage = NodeCondition::Failing, NodeCondition::Failing),
    (|rig| rig.node(5).storage = NodeCondition::Hung, NodeCondition::Hung),
    (|rig| (1..=3).for_each(|id| rig.node(id).unreachable = vec![NodeId(5)]), NodeCondition::Unreachable),
    (|rig| (1..=3).for_each(|id| rig.node(id).behind = vec![(NodeId(5), 4)]), NodeCondition::Lagging),
    (|rig| rig.node(5).storage = NodeCondition::Slow, NodeCondition::Slow),
    (|rig| rig.node(5).storage = NodeCondition::Full, NodeCondition::Full),
    (|rig| (1..=2).for_each(|id| rig.node(id).unreachable = vec![NodeId(5)]), NodeCondition::Healthy),
    (|rig| rig.node(1).behind = vec![(NodeId(5), 4)], NodeCondition::Healthy),
];

#[test]
fn a_node_that_does_not_work_is_down_after_down_after_until_it_recovers() {
    for (fault, condition) in FAULTS {
        let mut rig = Rig::new();
        let healthy = rig.vitals.clone();
        fault(&mut rig);
        assert_eq!(rig.run(25).diagnoses[&NodeId(5)].condition, condition);
        assert!(!rig.is_down(5), "{condition}");
        rig.run(12);
        assert_eq!(
            (1..=5).filter(|id| rig.is_down(*id)).sum::<u64>(),
            if condition.is_working() { 0 } else { 5 },
            "{condition}"
        );
        rig.vitals = healthy;
        rig.run(7);
        assert!(!rig.is_down(5), "{condition}");
    }
}

#[test]
fn a_new_leader_neither_restarts_the_time_nor_clears_the_node() {
    for (fault, condition) in FAULTS.into_iter().filter(|(_, condition)| !condition.is_working()) {
        let mut rig = Rig::new();
        fault(&mut rig);
        for tenure in 0..8 {
            for _ in 0..8 {
                rig.run(1);
                assert!(tenure < 5 || rig.is_down(5), "{condition}");
            }
            rig.elect();
        }
    }
}

#[test]
fn an_outage_holds_the_repair_until_the_last_nodes_have_had_time_to_return() {
    let mut rig = Rig::new();
    (4..=5).for_each(|id| rig.silence(id));
    assert!(!rig.run(40).is_outage);
    rig.silence(3);
    assert!(rig.run(40).is_outage);
    rig.node(3);
    assert!(rig.run(25).is_outage);
    assert!(!rig.run(10).is_outage);
}

#[test]
fn slow_nodes_keep_their_leaders_if_most_nodes_are_slow() {
    let mut rig = Rig::new();
    (1..=2).for_each(|id| rig.node(id).storage = NodeCondition::Slow);
    assert_eq!(rig.run(1).verdicts.slow, [NodeId(1), NodeId(2)]);
    rig.node(3).storage = NodeCondition::Slow;
    assert_eq!(rig.run(1).verdicts.slow, []);
}

#[test]
fn a_node_in_maintenance_is_replaced_much_later() {
    let mut rig = Rig::new();
    rig.controls.maintenance.insert(NodeId(5));
    rig.silence(5);
    rig.run(350);
    assert!(!rig.is_down(5));
    rig.run(15);
    assert!(rig.is_down(5));
}

#[test]
fn nodes_that_were_replaced_long_ago_do_not_count_towards_an_outage() {
    let mut rig = Rig::new();
    (4..=5).for_each(|id| rig.silence(id));
    rig.handover = Some(Handover { vacant: vec![NodeId(4), NodeId(5)], ..Handover::default() });
    rig.run(60);
    rig.silence(3);
    assert!(!rig.run(60).is_outage);
    rig.elect();
    rig.handover = None;
    assert!(!rig.run(5).is_outage);
}

#[test]
fn a_node_in_a_crash_loop_is_replaced() {
    let mut rig = Rig::new();
    for _ in 0..3 {
        rig.node(5);
        rig.run(1);
        rig.silence(5);
        rig.run(20);
    }
    rig.node(5);
    assert!(rig.run(1).hosts[4].is_slow && rig.is_down(5));
}

#[test]
fn a_single_replica_that_stays_unresponsive_is_given_up() {
    let mut rig = Rig::new();
    rig.node(1).unresponsive = vec![(NodeId(5), GroupId(7))];
    assert!(rig.run(2).hosts[4].broken.is_empty());
    assert_eq!(rig.run(5).hosts[4].broken, [GroupId(7)].into());
}

#[test]
fn a_replica_whose_snapshots_do_not_fit_beside_outdated_data_is_given_up() {
    let mut rig = Rig::new();
    rig.node(1).progress.filling = vec![(NodeId(5), GroupId(7))];
    rig.node(5).outdated_bytes = 1 << 30;
    assert!(rig.run(20).hosts[4].broken.is_empty(), "the snapshot may still fit");

    rig.node(5).storage = NodeCondition::Full;
    rig.node(5).outdated_bytes = 0;
    assert!(rig.run(20).hosts[4].broken.is_empty(), "a new copy would free nothing");

    rig.node(5).outdated_bytes = 1 << 30;
    assert_eq!(rig.run(7).hosts[4].broken, [GroupId(7)].into());

    rig.node(5).storage = NodeCondition::Healthy;
    assert_eq!(rig.run(3).hosts[4].broken, [GroupId(7)].into(), "the leader waits before its next attempt");

    rig.node(1).progress.filling.clear();
    assert!(rig.run(1).hosts[4].broken.is_empty(), "the snapshot has arrived");
}

#[test]
fn a_replica_is_not_given_up_while_it_may_wait_for_its_busy_store() {
    let mut rig = Rig::new();
    rig.node(1).unresponsive = vec![(NodeId(5), GroupId(7))];
    rig.node(5).progress.is_busy = true;
    assert!(rig.run(20).hosts[4].broken.is_empty());

    let patience = (DOWN_AFTER * BUSY_FACTOR).as_secs() as u32;
    assert_eq!(rig.run(patience).hosts[4].broken, [GroupId(7)].into(), "a lasting load does not prevent the repair");
}

#[test]
fn a_new_leader_continues_the_hold_after_an_outage() {
    let mut rig = Rig::new();
    (3..=5).for_each(|id| rig.silence(id));
    rig.run(40);
    rig.node(3);
    rig.run(2);
    rig.elect();
    assert!(rig.run(5).is_outage);
    assert!(!rig.run(30).is_outage);
}

#[test]
fn a_late_first_poll_causes_a_probation_only_after_an_earlier_silence() {
    for (silent_for, is_on_probation) in [(0, false), (5, true)] {
        let mut rig = Rig::new();
        rig.silence(5);
        rig.run(silent_for);

        rig.elect();
        rig.run(1);
        rig.node(5);
        assert_eq!(rig.run(2).verdicts.memory.troubled.len(), usize::from(is_on_probation));
    }
}

#[test]
fn a_new_leader_knows_a_cut_link() {
    let mut rig = Rig::new();
    rig.node(1).unreachable = vec![NodeId(5)];
    rig.run(10);
    rig.elect();
    assert_eq!(rig.run(1).hosts[4].cut_from, [NodeId(1)].into());
}

#[test]
fn a_node_that_lags_whenever_it_has_replicas_is_refilled_less_and_less_often() {
    let mut rig = Rig::new();
    let probation = |rig: &mut Rig| {
        rig.node(1).behind = vec![(NodeId(5), 20)];
        rig.run(40);
        rig.node(1).behind.clear();
        (0..100).take_while(|_| rig.run(1).hosts[4].is_slow).count()
    };
    assert_eq!([(); 3].map(|()| probation(&mut rig)), [6, 12, 24]);
    rig.run(400);
    assert_eq!([(); 2].map(|()| probation(&mut rig)), [6, 12]);
    rig.silence(5);
    rig.run(5);
    rig.node(5);
    rig.run(10);
    assert_eq!(probation(&mut rig), 6);
}

#[test]
fn a_replica_that_stays_cut_from_its_leader_is_given_up() {
    let mut rig = Rig::new();
    (rig.node(1).unresponsive, rig.node(1).unreachable) = (vec![(NodeId(5), GroupId(7))], vec![NodeId(5)]);
    assert_eq!(rig.run(7).hosts[4].broken, [GroupId(7)].into());
}

#[test]
fn a_node_that_advances_is_busy_and_never_down() {
    let catches_up: Fault = |rig| {
        rig.node(1).progress.behind.insert(NodeId(5));
        rig.node(1).progress.advancing.push((NodeId(5), GroupId(7)));
    };
    let is_busy: Fault = |rig| rig.node(5).progress.is_busy = true;

    for (load, condition) in [(catches_up, NodeCondition::CatchingUp), (is_busy, NodeCondition::Busy)] {
        let mut rig = Rig::new();
        rig.node(1).behind = vec![(NodeId(5), 20)];
        load(&mut rig);

        let judgement = rig.run(60);
        assert_eq!(judgement.diagnoses[&NodeId(5)].condition, condition);
        assert!(judgement.hosts[4].is_busy && judgement.hosts[4].is_working && !rig.is_down(5));

        rig.node(1).progress.advancing.clear();
        rig.node(5).progress.is_busy = false;
        rig.run(45);
        assert!(rig.is_down(5), "{condition}");
    }
}

#[test]
fn a_replica_without_data_advances_while_the_copies_before_it_do() {
    for (copying, advances) in [(5, true), (1, true), (4, true), (3, false)] {
        let mut rig = Rig::new();
        rig.node(1).progress.filling = vec![(NodeId(5), GroupId(7)), (NodeId(4), GroupId(8))];
        rig.node(1).unresponsive = vec![(NodeId(5), GroupId(7))];
        rig.node(copying).progress.is_copying = true;

        let host = &rig.run(10).hosts[4];
        assert_eq!(host.advancing.contains(&GroupId(7)), advances, "node {copying}");
        assert_eq!(host.broken.is_empty(), advances, "node {copying}");
    }
}

#[test]
fn the_copies_of_other_nodes_do_not_excuse_a_node_whose_replicas_do_not_respond() {
    for (copying, is_down) in [(1, true), (5, false)] {
        let mut rig = Rig::new();
        rig.node(1).behind = vec![(NodeId(5), 20)];
        rig.node(1).progress.behind.insert(NodeId(5));
        rig.node(1).progress.filling = vec![(NodeId(5), GroupId(7))];
        rig.node(copying).progress.is_copying = true;

        rig.run(45);
        assert_eq!(rig.is_down(5), is_down, "node {copying}");
    }
}

#[test]
fn a_saturated_store_is_slow_only_if_all_other_stores_are_far_faster() {
    let mut rig = Rig::new();
    rig.node(5).progress.is_saturated = true;
    rig.node(5).progress.bytes_per_second = Some(1000);
    rig.node(1).progress.bytes_per_second = Some(50_000);
    assert_eq!(rig.run(1).verdicts.slow, [NodeId(5)]);

    rig.node(2).progress.bytes_per_second = Some(2000);
    assert_eq!(rig.run(1).verdicts.slow, []);
}

/// Node 5 has a saturated store, and shares its busy partition with nodes 3 and 4. The others are ten times as fast.
fn with_saturated_store() -> Rig {
    let mut rig = Rig::new();
    for id in 1..=5 {
        rig.node(id).pace = Some(Pace { command_time: Some(Duration::from_millis(1)), ..Pace::default() });
    }

    saturate(&mut rig, 5);
    rig
}

fn saturate(rig: &mut Rig, id: u64) {
    let waiting = vec![([3, 4, 5].map(NodeId).into(), 100), ([1, 2, id].map(NodeId).into(), 3)];
    let command_time = Some(Duration::from_millis(10));
    rig.node(id).pace = Some(Pace { is_store_saturated: true, command_time, waiting, ..Pace::default() });
}

fn pace(rig: &mut Rig, id: u64) -> &mut Pace {
    rig.node(id).pace.as_mut().unwrap()
}

/// Makes a node report that the lag of node 5 has grown.
fn report_growth(rig: &mut Rig, reporter: u64, entries: i64) {
    pace(rig, reporter).behind.insert(NodeId(5));
    pace(rig, reporter).lag_growth = vec![(NodeId(5), entries)];
}

#[test]
fn a_node_is_slow_only_if_a_majority_of_its_busy_partitions_does_better() {
    let loses_ground: Fault = |rig| {
        *pace(rig, 5) = Pace::default();
        report_growth(rig, 3, 50);
    };
    let shares_hot_spot: Fault = |rig| (3..=4).for_each(|id| saturate(rig, id));
    let is_as_fast: Fault = |rig| pace(rig, 5).command_time = Some(Duration::from_millis(1));
    let receives_its_log: Fault = |rig| {
        report_growth(rig, 5, 900);
        report_growth(rig, 3, -1000);
    };
    let installs: Fault = |rig| pace(rig, 5).was_blocked = true;
    let has_old_peer: Fault = |rig| rig.node(3).pace = None;

    let slow: [Fault; 2] = [|_| {}, loses_ground];
    for (number, case) in slow.into_iter().enumerate() {
        let mut rig = with_saturated_store();
        case(&mut rig);
        assert_eq!(rig.run(4).verdicts.slow, [], "case {number}");
        assert_eq!(rig.run(60).verdicts.slow, [NodeId(5)], "case {number}");
        assert!(!rig.is_down(5));
    }

    for (number, case) in [shares_hot_spot, is_as_fast, receives_its_log, installs, has_old_peer].iter().enumerate() {
        let mut rig = with_saturated_store();
        case(&mut rig);
        assert_eq!(rig.run(60).diagnoses[&NodeId(5)].problem, None, "case {number}");
    }
}

#[test]
fn a_node_stays_slow_across_an_election_until_it_has_caught_up() {
    let mut rig = with_saturated_store();
    rig.run(6);

    report_growth(&mut rig, 5, -50);
    rig.node(5).progress.behind.insert(NodeId(5));
    rig.node(5).progress.advancing.push((NodeId(5), GroupId(7)));
    pace(&mut rig, 5).was_judged_slow = true;
    rig.elect();
    assert!((0..60).all(|_| rig.run(1).verdicts.slow == [NodeId(5)]));

    rig.node(5).progress = Progress::default();
    assert_eq!(rig.run(9).verdicts.slow, [NodeId(5)]);
    assert_eq!(rig.run(2).verdicts.slow, []);
}

#[test]
fn the_time_in_maintenance_does_not_count_after_its_end() {
    for has_election in [false, true] {
        let mut rig = Rig::new();
        rig.controls.maintenance.insert(NodeId(5));
        rig.silence(5);
        rig.run(100);

        rig.controls.maintenance.clear();
        if has_election {
            rig.elect();
        }
        rig.run(28);
        assert!(!rig.is_down(5));
        rig.run(4);
        assert!(rig.is_down(5));
    }
}

#[test]
fn an_outage_needs_lasting_silence_from_nodes_with_data() {
    let pauses: Fault = |rig| {
        rig.silence(3);
        rig.run(4);
        rig.node(3);
    };
    let is_in_maintenance: Fault = |rig| {
        rig.controls.maintenance.insert(NodeId(3));
        rig.silence(3);
    };
    let has_never_started: Fault = |rig| {
        let record = rig.head.nodes[&NodeId(1)].clone();
        rig.head.nodes.insert(NodeId(6), record);
    };
    let lags: Fault = |rig| rig.node(1).behind = vec![(NodeId(3), 20)];

    for (number, event) in [pauses, is_in_maintenance, has_never_started, lags].into_iter().enumerate() {
        let mut rig = Rig::new();
        (4..=5).for_each(|id| rig.silence(id));
        rig.run(40);

        event(&mut rig);
        assert!(!rig.run(20).is_outage, "case {number}");
    }
}

#[test]
fn the_complaints_from_before_a_restart_do_not_make_a_node_lag() {
    let mut rig = Rig::new();
    rig.silence(5);
    rig.node(1).behind = vec![(NodeId(5), 20)];
    rig.run(10);

    rig.node(5);
    assert_eq!(rig.run(2).diagnoses[&NodeId(5)].condition, NodeCondition::Healthy);
    assert_eq!(rig.run(5).diagnoses[&NodeId(5)].condition, NodeCondition::Lagging);
}

#[test]
fn other_copies_excuse_no_replica_that_is_cut_off_or_was_given_up() {
    let is_cut_off: Fault = |rig| rig.node(1).unreachable = vec![NodeId(5)];
    let is_given_up: Fault = |rig| drop(rig.run(7));

    for fault in [is_cut_off, is_given_up] {
        let mut rig = Rig::new();
        rig.node(1).progress.filling = vec![(NodeId(5), GroupId(7))];
        rig.node(1).unresponsive = vec![(NodeId(5), GroupId(7))];
        fault(&mut rig);

        rig.node(1).progress.is_copying = true;
        assert_eq!(rig.run(7).hosts[4].broken, [GroupId(7)].into());
    }
}

#[test]
fn an_initial_node_counts_towards_an_outage_only_after_it_has_started() {
    let mut rig = Rig::new();
    rig.judge = Judge::new(INTERVAL, true, rig.now);
    (4..=5).for_each(|id| rig.silence(id));
    rig.polls.clear();
    rig.run(5);

    rig.silence(3);
    assert!(!rig.run(10).is_outage);
    rig.elect();
    assert!(!rig.run(10).is_outage);

    rig.node(4);
    rig.run(1);
    rig.silence(4);
    rig.elect();
    assert!(rig.run(10).is_outage);
}

#[test]
fn an_election_just_after_a_restart_does_not_condemn_the_node() {
    let mut rig = Rig::new();
    rig.silence(5);
    rig.node(1).behind = vec![(NodeId(5), 20)];
    rig.run(29);

    rig.node(5);
    rig.run(2);
    rig.elect();
    rig.run(1);
    assert!(!rig.is_down(5));
}
