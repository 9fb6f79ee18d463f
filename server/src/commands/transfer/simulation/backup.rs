//! Takes backups throughout a simulated resharding. A backup copies the groups in a random order and at random moments.
//! Each key in the result must have a state that it had while the backup was running.

use super::{KEYS, World, key_name};
use crate::machine::Machine;
use crate::machine::command::{Operation, encode};
use crate::machine::regroup::{Assembler, GroupCopy};
use crate::machine::tests::line;
use crate::reply::Reply;
use crate::reply::answer::reply;
use crate::slots::key_slot;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::{GroupId, StateMachine};
use std::collections::BTreeMap;
use std::convert::Infallible;

#[derive(Default)]
pub(super) struct Backup {
    copies: BTreeMap<GroupId, GroupCopy>,
    /// The states that writes have replaced since the backup started.
    replaced: Vec<(String, [Reply; 3])>,
}

impl Backup {
    pub(super) fn before_write(&mut self, reference: &mut Machine, key: &str) {
        self.replaced.push((key.to_owned(), state_of(reference, key)));
    }
}

/// Copies a group, or finishes the backup and starts the next backup.
pub(super) fn step(world: &mut World) {
    if world.rng.one_in(8) {
        return finish(world);
    }
    let group = world.layout.group(world.rng.index(world.groups.len()));
    let copy = copy_of(world, group);
    world.backup.copies.insert(group, copy);
}

fn finish(world: &mut World) {
    let Backup { mut copies, replaced } = std::mem::take(&mut world.backup);
    let (mut assembler, generations) = (Assembler::default(), [world.next(), world.layout.current]);
    for group_index in 0..usize::from(world.layout.current.groups()) {
        let slots = world.layout.current.half_open_range(group_index);
        let mut load = |group| Ok::<_, Infallible>(copies.remove(&group).or_else(|| Some(copy_of(world, group))));
        let mut attempts = (0..2).flat_map(|_| assembler.assemble(slots.clone(), &generations, &mut load));
        let assembled =
            attempts.find(|assembled| assembled.missing.is_empty()).expect("a second attempt has all slots");
        let mut restored = Machine::new();
        restored.install(&assembled.snapshot().next(usize::MAX).unwrap().unwrap());
        for key in (0..KEYS).map(key_name).filter(|key| slots.contains(&key_slot(key.as_bytes()))) {
            let (current, found) = (state_of(&mut world.reference, &key), (key.clone(), state_of(&mut restored, &key)));
            assert!(found.1 == current || replaced.contains(&found), "the backup has {found:?} instead of {current:?}");
        }
    }
}

/// The copy gets the mark that a real leader would have written, for a wall clock that shows zero.
fn copy_of(world: &World, group: GroupId) -> GroupCopy {
    let source = &world.groups[world.layout.index_of(group).expect("a group of the layout")];
    let (mut machine, mark) = (source.leader.clone(), [0, 0, 0, source.now.wrapping_neg()].map(u64::to_le_bytes));
    machine.change(&encode(Operation::Set, 0, source.now, [b"raftyard:clock", mark.as_flattened()].into_iter()), 0);
    GroupCopy::decode(group, &[&machine.bytes()]).expect("a valid snapshot")
}

fn state_of(machine: &mut Machine, key: &str) -> [Reply; 3] {
    ["get", "hgetall", "pttl"].map(|command| reply(machine.read(&line(1, &format!("{command} {key}")))))
}
