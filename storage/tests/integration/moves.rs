//! Groups move between the three logs of a node, and are removed and created again. The node crashes at random
//! operations. After the next startup, each group must be complete in exactly one log, with all acknowledged data, and
//! no removed group may come back.

use raftyard_raft::{DiskLoss, Entry, GroupId, LogIndex, ReplicaId};
use raftyard_storage::io::{BLOCK_BYTES, Disk, FilePath, IoError, IoId, IoOp, IoResult, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Recovered, Settled, StateChange, Wal, WalConfig, WalError, move_groups};
use raftyard_testkit::Rng;
use raftyard_testkit::wal::{config, configuration, entry};
use std::collections::{BTreeMap, BTreeSet};

/// A disk that stops working after `left` operations, to simulate a crash.
struct CrashingDisk {
    disk: SimDisk,
    left: u64,
}

impl Disk for CrashingDisk {
    fn execute(&mut self, op: IoOp) -> IoResult {
        if self.left == 0 {
            return Err(IoError { operation: "after the end", errno: 5 });
        }
        self.left -= 1;
        if self.left == 0 {
            // The operation starts but never completes. The crash decides whether it takes effect.
            self.disk.submit(IoId(u64::MAX), op);
            return Err(IoError { operation: "after the end", errno: 5 });
        }
        self.disk.execute(op)
    }
}

/// The data that was recorded for a group, and how much of it was acknowledged.
#[derive(Clone, Debug, Default)]
struct Recorded {
    replica: ReplicaId,
    /// Whether a removal is in progress and may or may not be durable.
    leaves: bool,
    /// Whether the group's last replica was removed.
    gone: bool,
    entries: Vec<Entry>,
    acknowledged: usize,
    base: u64,
    snapshot: Option<u64>,
}

struct Node {
    disk: CrashingDisk,
    initialised: bool,
    random: Rng,
    groups: BTreeMap<GroupId, Recorded>,
    moved: u64,
    /// The number of times that startup had to complete or roll back a move.
    interrupted: u64,
}

fn wal_config(wal: u16, initialised: bool) -> WalConfig {
    // A copy takes several batches.
    let small = WalConfig { batch_bytes_max: 8 << 10, ..config(initialised) };
    let tidy = WalConfig { checkpoint_bytes: 40 << 10, spare_segments: 0, reserve_segments: 0, ..small };
    WalConfig { wal: WalId(wal), ..tidy }
}

fn flush(disk: &mut dyn Disk, wal: &mut Wal) -> Result<(), WalError> {
    while !wal.is_idle() {
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            let result = disk.execute(op);
            wal.handle_io(id, result);
        }
        if let Some(failure) = wal.failure() {
            return Err(WalError::Failed(*failure));
        }
    }
    Ok(())
}

const LOGS: u16 = 3;

impl Node {
    fn open(&mut self) -> Result<Vec<Wal>, WalError> {
        let mut opened = Vec::new();
        for wal in 0..LOGS {
            let seed = self.random.next_u64();
            opened.push(Wal::open(&mut self.disk, wal_config(wal, self.initialised), seed)?);
        }
        let settled = Settled::compare(&opened.iter().map(|(wal, _)| wal.places()).collect::<Vec<_>>());
        let mut logs = Vec::new();
        for (mut wal, mut recovered) in opened {
            assert_eq!(recovered.damage, []);
            let before = (recovered.moves.clone(), recovered.groups.len());
            let lost = wal.settle_moves(&mut self.disk, &mut recovered, &settled, &|_| WalId(0))?;
            assert_eq!(lost, [], "no disk lost anything");
            self.interrupted += u64::from(before != (recovered.moves.clone(), recovered.groups.len()));
            logs.push((wal, recovered));
        }
        self.check(&logs)?;
        self.initialised = true;
        Ok(logs.into_iter().map(|(wal, _)| wal).collect())
    }

    /// Checks that each group is in exactly one log and has all acknowledged data.
    fn check(&mut self, logs: &[(Wal, Recovered)]) -> Result<(), WalError> {
        let loaded = logs.iter().map(|(wal, _)| wal.load(&mut self.disk)).collect::<Result<Vec<_>, _>>()?;
        for (group, reported) in &mut self.groups {
            let of = |known: &Recovered| known.groups.iter().find(|found| found.group == *group).cloned();
            let places: Vec<_> =
                logs.iter().enumerate().filter_map(|(log, (_, known))| Some((log, of(known)?))).collect();
            if reported.gone || (places.is_empty() && (reported.leaves || reported.acknowledged == 0)) {
                assert!(places.is_empty(), "{group} is back after its removal");
                *reported = Recorded { replica: reported.replica, gone: true, ..Recorded::default() };
                continue;
            }
            reported.leaves = false;
            let [(log, found)] = &places[..] else { panic!("{group} is in {} logs", places.len()) };
            assert_eq!((found.replica, found.limit), (reported.replica, DiskLoss::None));
            let held = &loaded[*log][group];
            let (base, last) = (found.base.index.0, found.last.index.0);
            assert!(last >= reported.acknowledged as u64, "{group}: {last} of {reported:?}");
            assert_eq!(held[..], reported.entries[base as usize..last as usize], "{group}");
            reported.entries.truncate(last as usize);
            reported.acknowledged = reported.entries.len();
            let snapshot = logs[*log].0.load_snapshot(&mut self.disk, *group)?;
            let (position, bytes) = found.snapshot.unwrap_or_default();
            assert_eq!(snapshot, vec![position.index.0 as u8; bytes as usize], "{group}");
            (reported.base, reported.snapshot) = (base, found.snapshot.map(|(position, _)| position.index.0));
        }
        Ok(())
    }

    /// Writes, compacts and moves groups for `steps` steps or until the crash.
    fn simulate(&mut self, steps: u64) -> Result<(), WalError> {
        let mut wals = self.open()?;
        for _ in 0..steps {
            let group = GroupId(1 + self.random.below(4));
            let Some(at) = wals.iter().position(|wal| wal.describe(group).is_some()) else {
                // Create the group in a log that has its removal.
                let replica =
                    self.groups.get(&group).map_or(ReplicaId(3), |reported| ReplicaId(reported.replica.0 + 1));
                let at = wals.iter().position(|wal| wal.removed().any(|removed| removed == group)).unwrap_or_default();
                self.groups.insert(group, Recorded { replica, ..Recorded::default() });
                wals[at].record_creation(group, replica, &configuration());
                flush(&mut self.disk, &mut wals[at])?;
                continue;
            };
            match self.random.below(12) {
                0..4 => {
                    let there = (at + 1 + self.random.below(2) as usize) % usize::from(LOGS);
                    let [here, there] = wals.get_disjoint_mut([at, there]).unwrap();
                    let some = self.groups.keys().copied();
                    let some = some.filter(|other| *other == group || self.random.below(3) == 0);
                    let some = some.filter(|other| here.describe(*other).is_some());
                    move_groups(&mut self.disk, here, there, &some.collect())?;
                    self.moved += 1;
                }
                4 => {
                    let reported = self.groups.get_mut(&group).unwrap();
                    reported.leaves = true;
                    wals[at].record_removal(group, reported.replica);
                    flush(&mut self.disk, &mut wals[at])?;
                    reported.gone = true;
                }
                _ => self.write(&mut wals[at], group)?,
            }
        }
        self.disk.left = 0;
        Ok(())
    }

    fn write(&mut self, wal: &mut Wal, group: GroupId) -> Result<(), WalError> {
        let reported = self.groups.get_mut(&group).unwrap();
        let replica = reported.replica;
        let next = 1 + reported.entries.len() as u64;
        let data = vec![self.random.next_u64() as u8; self.random.below(6000) as usize];
        reported.entries.push(entry(1, next, &data));
        wal.record_group(group, replica, None, (&reported.entries[next as usize - 1..], &[]));
        if self.random.below(4) == 0 && next > reported.base + 2 {
            let at = next - 1;
            if reported.snapshot != Some(at) {
                let position = reported.entries[at as usize - 1].position();
                wal.record_chunk(group, replica, position, 0, &[at as u8; 300]);
                let base = Some((reported.entries[at as usize - 2].position(), configuration(), LogIndex(0)));
                let change = StateChange { base, snapshot: Some((position, 300)), ..StateChange::default() };
                wal.record_state(group, replica, change);
                (reported.base, reported.snapshot) = (at - 1, Some(at));
            }
        }
        flush(&mut self.disk, wal)?;
        reported.acknowledged = reported.entries.len();
        Ok(())
    }

    fn end(&mut self) {
        let mut coins = self.random.clone();
        self.random.next_u64();
        let mut coin = || coins.next_u64();
        if coin() & 3 == 0 { self.disk.disk.kill(&mut coin) } else { self.disk.disk.crash(&mut coin) }
    }
}

fn node(seed: u64) -> Node {
    Node {
        disk: CrashingDisk { disk: SimDisk::new(), left: 0 },
        initialised: false,
        random: Rng::new(seed),
        groups: BTreeMap::new(),
        moved: 0,
        interrupted: 0,
    }
}

/// Runs one node through several crashes. Returns the number of moves, and how often startup found an interrupted move.
fn simulate(seed: u64) -> (u64, u64) {
    let mut node = node(1 + seed);
    for _ in 0..12 {
        node.disk.left = 60 + node.random.below(400);
        match node.simulate(200) {
            Ok(()) => {}
            Err(error) => assert_eq!(node.disk.left, 0, "seed {seed}: {error}"),
        }
        node.end();
    }
    node.disk.left = u64::MAX;
    node.open().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    (node.moved, node.interrupted)
}

#[test]
fn crash_during_a_move_leaves_each_group_in_exactly_one_log() {
    let runs = std::env::var("RAFTYARD_LIVES").ok().and_then(|runs| runs.parse().ok()).unwrap_or(150);
    let (moved, interrupted) = (0..runs).map(simulate).fold((0, 0), |sum, seen| (sum.0 + seen.0, sum.1 + seen.1));
    println!("{moved} moves, {interrupted} starts found one interrupted");
    assert!(moved > runs && interrupted > runs / 4);
}

/// When release 0.1.0 discarded a copy that had never moved in, it recorded a move with that copy's epoch. Such a
/// record is wrong. It must prove neither that another copy is complete nor that a disk lost a group that was removed.
#[test]
fn wrong_epochs_from_release_0_1_0_are_harmless() {
    for removed in [false, true] {
        let mut node = node(7);
        node.disk.left = u64::MAX;
        let mut wals = node.open().unwrap();
        let (group, replica) = (GroupId(1), ReplicaId(3));
        wals[0].record_creation(group, replica, &configuration());
        wals[0].record_group(group, replica, None, (&[entry(1, 1, &[7; 100])], &[]));
        flush(&mut node.disk, &mut wals[0]).unwrap();
        for epoch in [1, 2] {
            wals[1].record_arrival(group, replica, epoch - 1, WalId(0));
            wals[1].record_moved_out(group, replica, epoch, WalId(0));
        }
        flush(&mut node.disk, &mut wals[1]).unwrap();
        let [first, third] = wals.get_disjoint_mut([0, 2]).unwrap();
        move_groups(&mut node.disk, first, third, &[group].into()).unwrap();
        if removed {
            third.record_removal(group, replica);
        } else {
            let epoch = third.epoch(group);
            first.record_arrival(group, replica, epoch, WalId(2));
        }
        flush(&mut node.disk, &mut wals[0]).unwrap();
        flush(&mut node.disk, &mut wals[2]).unwrap();
        let acknowledged =
            Recorded { replica, gone: removed, entries: vec![entry(1, 1, &[7; 100])], ..Recorded::default() };
        node.groups.insert(group, Recorded { acknowledged: 1, ..acknowledged });
        node.disk.disk.crash(&mut || 0);
        node.open().unwrap();
    }
}

/// Opens and settles logs that may be corrupt. Returns each log with its contents and the groups that it has lost.
fn start(disk: &mut CrashingDisk) -> Result<Vec<(Wal, Recovered, Vec<GroupId>)>, WalError> {
    start_of(disk, LOGS)
}

fn start_of(disk: &mut CrashingDisk, logs: u16) -> Result<Vec<(Wal, Recovered, Vec<GroupId>)>, WalError> {
    let opened = (0..logs).map(|wal| Wal::open(disk, wal_config(wal, true), 5)).collect::<Result<Vec<_>, _>>()?;
    let settled = Settled::compare(&opened.iter().map(|(wal, _)| wal.places()).collect::<Vec<_>>());
    let mut logs = Vec::new();
    for (mut wal, mut recovered) in opened {
        let lost = wal.settle_moves(disk, &mut recovered, &settled, &|_| WalId(0))?;
        logs.push((wal, recovered, lost));
    }
    Ok(logs)
}

const GROUP: GroupId = GroupId(1);
const REPLICA: ReplicaId = ReplicaId(3);

/// Builds a node whose log `at` has a group with one entry.
fn bootstrapped(at: usize) -> (Node, Vec<Wal>) {
    let mut node = node(7);
    node.disk.left = u64::MAX;
    let mut wals = node.open().unwrap();
    wals[at].record_creation(GROUP, REPLICA, &configuration());
    wals[at].record_group(GROUP, REPLICA, None, (&[entry(1, 1, &[7; 100])], &[]));
    flush(&mut node.disk, &mut wals[at]).unwrap();
    (node, wals)
}

/// Builds a node whose group moved to the second log. That log has since lost all records of the move.
fn missing() -> Node {
    let (mut node, mut wals) = bootstrapped(0);
    let segment = wals[1].segment();
    let before = node.disk.disk.content(segment).unwrap().to_vec();
    let [first, second] = wals.get_disjoint_mut([0, 1]).unwrap();
    move_groups(&mut node.disk, first, second, &[GROUP].into()).unwrap();
    node.disk.disk.crash(&mut || 0);
    node.disk.disk.damage(segment, |bytes| bytes.clone_from(&before));
    node
}

/// The node used to have more logs, and the later records about the group are lost. Requests must not be forwarded to a
/// core that no longer exists.
#[test]
fn moved_to_ignores_a_log_that_no_longer_exists() {
    let (mut node, mut wals) = bootstrapped(0);
    let [first, third] = wals.get_disjoint_mut([0, 2]).unwrap();
    move_groups(&mut node.disk, first, third, &[GROUP].into()).unwrap();
    assert_eq!(wals[0].moved_to(GROUP), Some(WalId(2)));
    for (logs, found) in [(3, Some(WalId(2))), (2, None)] {
        node.disk.disk.kill(&mut || 0);
        assert_eq!(start_of(&mut node.disk, logs).unwrap()[0].0.moved_to(GROUP), found);
    }
}

/// The caller records in the manifest that the node may have lost groups. If it crashes before doing so, the next
/// startup must report the loss again.
#[test]
fn group_lost_after_its_move_is_reported_at_every_startup() {
    let mut node = missing();
    for _ in 0..3 {
        let logs = start(&mut node.disk).unwrap();
        assert_eq!(logs[1].2, [GROUP]);
        assert_eq!(logs[1].1.groups[0].limit, DiskLoss::Amnesia);
        node.disk.disk.kill(&mut || 0);
    }
}

/// Changing the number of cores compares the logs both before and after copying. The placeholder of a lost group must
/// be removed only once.
#[test]
fn placeholder_of_a_lost_group_is_removed_once_another_log_has_the_group() {
    let mut node = missing();
    let mut logs = start(&mut node.disk).unwrap();
    assert_eq!(logs[1].2, [GROUP]);
    logs[2].0.record_creation(GROUP, REPLICA, &configuration());
    flush(&mut node.disk, &mut logs[2].0).unwrap();
    let settled = Settled::compare(&logs.iter().map(|(wal, ..)| wal.places()).collect::<Vec<_>>());
    for (wal, recovered, _) in &mut logs {
        assert_eq!(wal.settle_moves(&mut node.disk, recovered, &settled, &|_| WalId(0)).unwrap(), []);
    }
    assert_eq!(logs[1].1.groups, []);
}

/// Regression test: the second startup recorded that the group had moved from its log to the same log, and then
/// recorded the placeholder. A crash between the two records made the group disappear.
#[test]
fn lost_group_is_still_reported_after_a_crash_during_startup() {
    for end in 1.. {
        let mut node = missing();
        start(&mut node.disk).unwrap();
        node.disk.disk.kill(&mut || 0);
        node.disk.left = end;
        let intact = start(&mut node.disk).is_ok();
        node.disk.disk.kill(&mut || 0);
        node.disk.left = u64::MAX;
        assert_eq!(start(&mut node.disk).unwrap()[1].2, [GROUP], "after an end at operation {end}");
        if intact {
            break;
        }
    }
}

/// Returns the location of a log's newest batch, which must be one block long.
fn newest(disk: &CrashingDisk, wal: &Wal) -> (FilePath, usize) {
    let content = disk.disk.content(wal.segment()).unwrap();
    let written = content.chunks(BLOCK_BYTES).rposition(|block| block.iter().any(|byte| *byte != 0));
    (wal.segment(), written.unwrap() * BLOCK_BYTES)
}

/// Kills the process and erases these batches.
fn lose(disk: &mut CrashingDisk, batches: &[(FilePath, usize)]) {
    disk.disk.kill(&mut || 0);
    for (file, at) in batches {
        disk.disk.damage(*file, |bytes| bytes[*at..at + BLOCK_BYTES].fill(0));
    }
}

/// A group moves back, and the batch with its arrival is lost. The next batch shows that the group is present. If the
/// log still claimed that the group is elsewhere, the two logs would forward its requests to each other.
#[test]
fn group_that_moved_back_is_found_even_if_its_arrival_is_lost() {
    let (mut node, mut wals) = bootstrapped(0);
    let [first, second] = wals.get_disjoint_mut([0, 1]).unwrap();
    move_groups(&mut node.disk, first, second, &[GROUP].into()).unwrap();
    first.record_arrival(GROUP, REPLICA, second.epoch(GROUP), WalId(1));
    flush(&mut node.disk, first).unwrap();
    let arrival = newest(&node.disk, first);
    first.record_state(GROUP, REPLICA, StateChange::full(&second.describe(GROUP).unwrap()));
    first.record_group(GROUP, REPLICA, None, (&[entry(1, 1, &[7; 100])], &[]));
    flush(&mut node.disk, first).unwrap();
    first.record_moved_in(GROUP, REPLICA);
    flush(&mut node.disk, first).unwrap();
    second.record_moved_out(GROUP, REPLICA, first.epoch(GROUP), WalId(0));
    flush(&mut node.disk, second).unwrap();
    lose(&mut node.disk, &[arrival]);
    let logs = start(&mut node.disk).unwrap();
    let (wal, recovered, _) = &logs[0];
    assert!(recovered.damage.len() == 1 && recovered.damage[0].explained);
    let found = &recovered.groups[0];
    assert_eq!((found.group, found.last.index, found.limit), (GROUP, LogIndex(1), DiskLoss::None));
    assert_eq!(wal.moved_to(GROUP), None);
}

/// Restarts the node, and returns each log that holds the group together with the replica id.
fn holders(node: &mut Node) -> Vec<(usize, ReplicaId)> {
    let logs = start(&mut node.disk).unwrap();
    let groups = logs.iter().enumerate().flat_map(|(log, (_, known, _))| known.groups.iter().map(move |g| (log, g)));
    groups.filter(|(_, found)| found.group == GROUP).map(|(log, found)| (log, found.replica)).collect()
}

/// A log loses a moved-out record and the batch with its echo. The replica was removed in the target log and the group
/// was created there again, so neither log has any evidence of the move.
#[test]
fn old_replica_does_not_come_back_when_its_moved_out_record_is_lost() {
    let (mut node, mut wals) = bootstrapped(0);
    let [first, second] = wals.get_disjoint_mut([0, 1]).unwrap();
    move_groups(&mut node.disk, first, second, &[GROUP].into()).unwrap();
    let moved_out = newest(&node.disk, first);
    first.record_creation(GroupId(2), REPLICA, &configuration());
    flush(&mut node.disk, first).unwrap();
    let behind = newest(&node.disk, first);
    first.record_group(GroupId(2), REPLICA, None, (&[entry(1, 1, &[7; 100])], &[]));
    flush(&mut node.disk, first).unwrap();
    second.record_removal(GROUP, REPLICA);
    flush(&mut node.disk, second).unwrap();
    second.record_creation(GROUP, ReplicaId(5), &configuration());
    flush(&mut node.disk, second).unwrap();
    lose(&mut node.disk, &[moved_out, behind]);
    assert_eq!(holders(&mut node), [(1, ReplicaId(5))]);
}

/// A log loses an arrival record and the batch with its echo, so the copy looks like a group that the log owns.
#[test]
fn copy_does_not_become_the_owner_when_its_arrival_is_lost() {
    let (mut node, mut wals) = bootstrapped(1);
    let [first, second] = wals.get_disjoint_mut([0, 1]).unwrap();
    first.record_arrival(GROUP, REPLICA, 0, WalId(1));
    flush(&mut node.disk, first).unwrap();
    let arrival = newest(&node.disk, first);
    first.record_creation(GroupId(2), REPLICA, &configuration());
    flush(&mut node.disk, first).unwrap();
    let behind = newest(&node.disk, first);
    first.record_state(GROUP, REPLICA, StateChange::full(&second.describe(GROUP).unwrap()));
    flush(&mut node.disk, first).unwrap();
    lose(&mut node.disk, &[arrival, behind]);
    assert_eq!(holders(&mut node), [(1, REPLICA)]);
}

/// Builds a node whose groups have moved from the first log to the second log, and were removed there.
fn moved_and_removed(groups: &BTreeSet<GroupId>) -> Node {
    let mut node = node(7);
    node.disk.left = u64::MAX;
    let mut wals = node.open().unwrap();
    let [first, second] = wals.get_disjoint_mut([0, 1]).unwrap();
    groups.iter().for_each(|group| _ = first.record_creation(*group, REPLICA, &configuration()));
    flush(&mut node.disk, first).unwrap();
    move_groups(&mut node.disk, first, second, groups).unwrap();
    groups.iter().for_each(|group| _ = second.record_removal(*group, REPLICA));
    flush(&mut node.disk, second).unwrap();
    node.disk.disk.kill(&mut || 0);
    node
}

#[track_caller]
fn assert_removed_at_home(home: &Wal, group: GroupId) {
    assert_eq!(home.moved_to(group), None);
    assert!(!home.may_create(group, REPLICA) && home.may_create(group, ReplicaId(REPLICA.0 + 1)));
}

#[test]
fn removed_groups_return_to_their_home_log_even_on_a_full_disk() {
    let groups = (1..=200).map(GroupId).collect();
    let mut node = moved_and_removed(&groups);
    let used = node.disk.disk.used();
    node.disk.disk.set_capacity(used);
    let logs = start(&mut node.disk).unwrap();
    groups.iter().for_each(|group| assert_removed_at_home(&logs[0].0, *group));
}

/// The next batch has an echo of the removal, which does not clear the pointer to the second log.
#[test]
fn removed_group_returns_to_its_home_log_again_if_that_record_is_lost() {
    let mut node = moved_and_removed(&[GROUP].into());
    let (mut home, ..) = start(&mut node.disk).unwrap().remove(0);
    let removal = newest(&node.disk, &home);
    for other in [2, 3].map(GroupId) {
        home.record_creation(other, REPLICA, &configuration());
        flush(&mut node.disk, &mut home).unwrap();
    }
    lose(&mut node.disk, &[removal]);
    assert_removed_at_home(&start(&mut node.disk).unwrap()[0].0, GROUP);
}

/// Checks that the tests above detect the planted bugs.
#[cfg(raftyard_planted)]
#[test]
fn each_planted_bug_of_moves_is_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::MovedOutEarly, Bug::BothReplicas, Bug::CopyCounts, Bug::RemovalForgotten];
    for &bug in BUGS {
        plant(Some(bug));
        let earlier = wrong_epochs_from_release_0_1_0_are_harmless;
        let found = (0..500).find(|seed| std::panic::catch_unwind(|| simulate(*seed)).is_err());
        let found = found.or_else(|| std::panic::catch_unwind(earlier).err().map(|_| 500));
        plant(None);
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
