//! Passes committed entries to a state machine or an engine.

use crate::engine::Engine;
use crate::group::{Commands, Responses, StateMachine};
use bytes::Bytes;
use raftyard_raft::{Configuration, ConfigurationEntry, Entries, Entry, EntryKind, LogIndex};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// A consumer of committed entries.
pub(in crate::core) trait EntryConsumer {
    fn take_commands(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()>;
    fn take_members(&mut self, index: LogIndex, members: &Configuration, context: &Bytes) -> io::Result<()>;
}

impl EntryConsumer for dyn StateMachine + '_ {
    fn take_commands(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        self.apply(commands, responses);
        Ok(())
    }

    fn take_members(&mut self, index: LogIndex, members: &Configuration, context: &Bytes) -> io::Result<()> {
        self.apply_membership(index, members, context);
        Ok(())
    }
}

impl EntryConsumer for dyn Engine + '_ {
    fn take_commands(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        self.apply(commands, responses)
    }

    fn take_members(&mut self, index: LogIndex, members: &Configuration, context: &Bytes) -> io::Result<()> {
        self.apply_membership(index, members, context)
    }
}

/// Passes entries to the state machine in as few calls as possible: one call for each run of commands between two configurations.
#[inline(always)]
pub(in crate::core) fn feed(
    machine: &mut (impl EntryConsumer + ?Sized),
    entries: Entries<'_>,
    responses: &mut Responses,
    taken: &AtomicU64,
) -> io::Result<()> {
    let mut all = entries.0.iter().chain(entries.1);
    if !all.any(|entry| entry.kind == EntryKind::Configuration) {
        return machine.take_commands(Commands::new(entries, taken), responses);
    }
    let mut commands = 0;
    for run in [entries.0, entries.1] {
        for piece in run.split_inclusive(|entry| entry.kind == EntryKind::Configuration) {
            commands += piece.iter().filter(|entry| entry.kind == EntryKind::Command).count();
            machine.take_commands(Commands::new((piece, &[]), taken), responses)?;
            responses.fill_up(commands);
            if let Some(last) = piece.last()
                && let Some(held) = configuration_of(last)
            {
                taken.store(last.index.0, Ordering::Relaxed);
                machine.take_members(last.index, &held.configuration, &held.context)?;
            }
        }
    }
    Ok(())
}

#[inline]
pub(crate) fn configuration_of(entry: &Entry) -> Option<ConfigurationEntry> {
    let held = (entry.kind == EntryKind::Configuration).then(|| ConfigurationEntry::decode(&entry.data));
    held.map(|held| held.expect("the protocol takes no entry that it can't read"))
}
