//! Reads the groups of a running cluster from their leaders, also while reshardings start, move slots and finish.

use super::OperatorError;
use super::target::Target;
use crate::archive::{self, state_file};
use crate::layout::Layout;
use crate::machine::regroup::{self, Assembler, GroupCopy};
use crate::membership::protocol::{Exported, Report, Request};
use crate::slots::Slots;
use raftyard_node::GroupId;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// Maximum number of attempts to export a group. The export restarts when the group's leader fails.
const ATTEMPTS_MAX: usize = 5;
/// Maximum number of attempts to find all slots of a group, and the pause between them.
const ROUNDS_MAX: usize = 50;
const ROUND_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Download<'a> {
    target: &'a mut Target,
    /// The groups of the backup, which are the cluster's current groups at the start.
    pub(super) slots: Slots,
    /// The last known layout.
    layout: Layout,
    assembler: Assembler,
}

impl Download<'_> {
    pub(super) fn new(target: &mut Target) -> Result<Download<'_>, OperatorError> {
        let layout = layout_of(target)?;
        Ok(Download { target, slots: layout.current, layout, assembler: Assembler::default() })
    }

    /// Returns a group's file, with all writes that were acknowledged before the download started.
    pub(super) fn file(&mut self, group_index: usize) -> Result<Vec<u8>, OperatorError> {
        let (group, slots) = (self.slots.group(group_index), self.slots.half_open_range(group_index));
        if let Some(file) = fetch(self.target, &Request::ExportGroup { group })? {
            let snapshot = state_file::decode(&file)?;
            if regroup::is_whole(&snapshot) {
                return Ok(file);
            }
            let copy = GroupCopy::decode(group, &snapshot)?;
            if !self.is_outdated_by(group, &copy) {
                self.assembler.insert(self.slots, copy);
            }
        }
        for _ in 0..ROUNDS_MAX {
            if let Some(file) = self.assemble(slots.clone())? {
                return Ok(file);
            }
            std::thread::sleep(ROUND_PAUSE);
        }
        Err(OperatorError::Refused(format!(
            "no group serves some of the slots {}-{}: check `raftyard cluster status`, and run the backup again",
            slots.start,
            slots.end - 1
        )))
    }

    /// Returns `None` if the attempt must be repeated, because slots have moved or the layout has changed.
    fn assemble(&mut self, slots: Range<u16>) -> Result<Option<Vec<u8>>, OperatorError> {
        let generations = Vec::from_iter(self.layout.generations().rev().map(|(_, slots)| slots));
        let (mut assembler, mut is_outdated) = (std::mem::take(&mut self.assembler), false);
        let assembled = assembler.assemble(slots, &generations, |group| {
            let copy = if is_outdated { None } else { self.copy(group)? };
            is_outdated = copy.as_ref().is_none_or(|copy| self.is_outdated_by(group, copy));
            Ok::<_, OperatorError>(copy)
        })?;
        if is_outdated {
            self.layout = layout_of(self.target)?;
            return Ok(None);
        }
        self.assembler = assembler;
        Ok(assembled.missing.is_empty().then(|| state_file::encode(&mut assembled.snapshot())).transpose()?)
    }

    fn copy(&mut self, group: GroupId) -> Result<Option<GroupCopy>, OperatorError> {
        let Some(file) = fetch(self.target, &Request::ExportGroup { group })? else { return Ok(None) };
        Ok(Some(GroupCopy::decode(group, &state_file::decode(&file)?)?))
    }

    /// Whether a group is giving its slots to a generation that the layout does not have.
    fn is_outdated_by(&self, group: GroupId, copy: &GroupCopy) -> bool {
        copy.is_giving() && Slots::from_group_id(group) == Some(self.layout.finished().current)
    }
}

fn layout_of(target: &mut Target) -> Result<Layout, OperatorError> {
    // This selects a node that is serving, and waits until that node has the latest reports.
    target.status()?;
    let layout = target.ask::<Report>(&Request::Report { from: None, known: None })?.layout();
    layout.ok_or_else(|| OperatorError::Refused("the node has left the cluster: run the backup again".to_owned()))
}

/// Returns `None` if the group is not in the layout of the node that replies.
fn fetch(target: &mut Target, request: &Request) -> Result<Option<Vec<u8>>, OperatorError> {
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let Some(exported) = target.ask(request)? else { return Ok(None) };
        let read = read(target, &exported);
        if read.is_ok() || attempts.next().is_none() {
            return read.map(Some);
        }
    }
}

fn read(target: &mut Target, exported: &Exported) -> Result<Vec<u8>, OperatorError> {
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < exported.bytes {
        bytes.extend(target.ask_for_bytes(&Request::Read { export: exported.export, offset: bytes.len() as u64 })?);
    }
    match archive::copy(&mut &bytes[..], &mut [io::sink()])? {
        sum if sum.sha1 == exported.sha1 => Ok(bytes),
        _ => Err(OperatorError::Refused(
            "a group's data was corrupted in transit (checksum mismatch); run the backup again".to_owned(),
        )),
    }
}
