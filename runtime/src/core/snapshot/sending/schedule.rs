//! Decides which peers are sent a snapshot now.

use super::{BACKOFF_MAX, CHECKED_MAX, Outgoing, Receiver, Wanted};
use crate::core::group::deadlines::Slot;
use crate::core::group::life::Life;
use crate::core::group::machine::Contained;
use crate::core::group::replica::Snapshot;
use crate::core::host::Host;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::streams::EngineSource;
use crate::group::SnapshotSource;
use crate::wire::{SnapshotBegin, TransferId};
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{NodeId, ReplicaId, Role, Term};
use std::collections::VecDeque;
use std::ops::Bound;

impl Snapshots {
    /// The protocol reports that a peer needs entries that the log no longer has.
    pub(in crate::core) fn want_snapshot(
        &mut self,
        host: &mut Host,
        slot: Slot,
        node: NodeId,
        to: ReplicaId,
        term: Term,
    ) {
        let same = |receiver: &Receiver| (receiver.slot, receiver.to) == (slot, to);
        while let Some(place) = self.sending.outgoing.iter().position(|out| same(&out.receiver)) {
            let out = self.sending.outgoing.swap_remove(place);
            host.abort(&out);
        }
        self.sending.due.retain(|due| !same(&due.receiver));
        self.sending.wanted.insert((slot, to), Wanted { node, term });
    }

    /// Begins the transfers that can begin, and sends more of those under way.
    pub(in crate::core) fn send_snapshots(&mut self, host: &mut Host) {
        self.export_snapshots(host);
        for _ in 0..CHECKED_MAX {
            // Who takes long to install one, or can't be heard, takes no place from the others.
            let busy = |out: &&Outgoing| out.patience == 0 && out.link.is_some();
            let sent = self.sending.outgoing.iter().filter(busy).count();
            if sent >= host.cx.config.snapshots_max {
                break;
            }
            let after = (Bound::Excluded(self.sending.hand), Bound::Unbounded);
            let next = self.sending.wanted.range(after).next().or_else(|| self.sending.wanted.iter().next());
            let Some((&(slot, to), &wanted)) = next else { break };
            self.sending.hand = (slot, to);
            if self.begin_sending(host, slot, to, wanted) {
                self.sending.wanted.remove(&(slot, to));
            }
        }
        self.sending.waits = false;
        for mut out in std::mem::take(&mut self.sending.outgoing) {
            let Receiver { slot, term, .. } = out.receiver;
            let group = &host.groups[slot];
            if group.raft.role() != Role::Leader || group.raft.term() != term {
                // The new leader sends the peer what it needs.
                host.cx.counters.snapshots_failed += 1;
                host.abort(&out);
                continue;
            }
            if !host.needs_snapshot(out.receiver) {
                // Its answer to the transfer is late or lost, or it took an earlier one after all.
                host.abort(&out);
                self.finish_sending(host, out.receiver);
                continue;
            }
            host.resume(&mut out);
            out.permit.take_if(|_| out.patience > 0);
            match host.send_more(&mut out, &mut self.sending.budget) {
                Ok(waits) => {
                    self.sending.waits |= waits;
                    self.sending.outgoing.push(out);
                }
                Err(failed) => {
                    host.abort(&out);
                    if !self.fail(host, slot, failed) {
                        self.fail_sending(host, out.receiver, host.cx.now, BACKOFF_MAX);
                    }
                }
            }
        }
    }

    /// Begins a transfer if its connection is up. Returns true if it began, or is not needed any more.
    fn begin_sending(&mut self, host: &mut Host, slot: Slot, to: ReplicaId, wanted: Wanted) -> bool {
        let group = &mut host.groups[slot];
        let Wanted { node, term } = wanted;
        let (id, from) = (group.raft.group(), group.raft.replica());
        if matches!(group.life, Life::Moving(_) | Life::Stranded(_)) && !planted(Bug::WaitForgotten) {
            // The group is paused for a move to another core, and may stay here after all.
            return false;
        }
        if !group.runs() || group.raft.role() != Role::Leader || group.raft.term() != term {
            return true;
        }
        let receiver = Receiver { slot, to, node, term };
        let Some(link) = host.links.snapshot_link(node, id) else { return false };
        let Some(base) = group.raft.base_at(group.raft.applied()) else { return false };
        let Some(permit) = host.cx.config.snapshots_out.take() else { return false };
        let (base, source) = match host.snapshot_of(slot, base) {
            Ok(Snapshot::OnCore(base, source)) => (base, source),
            // The log begins later by now, so that the peer would lack what is between.
            Ok(Snapshot::OfEngine(base, source))
                if base.position.index < host.groups[slot].raft.base().position.index =>
            {
                host.cx.jobs.discard(id, source);
                return false;
            }
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, id, &host.cx.jobs);
                (base, Contained::new(Box::new(source) as Box<dyn SnapshotSource>))
            }
            Ok(Snapshot::Later { begins }) => {
                if begins {
                    host.poll_again(slot);
                }
                return false;
            }
            Ok(Snapshot::None) => {
                tracing::warn!(group = %id, replica = %to, "a peer needs a snapshot, and the machine has none now");
                if !planted(Bug::NoneForEver) {
                    self.fail_sending(host, receiver, host.cx.now, BACKOFF_MAX);
                }
                return true;
            }
            Err(failed) => {
                self.fail(host, slot, failed);
                return true;
            }
        };
        let transfer = TransferId(self.sending.next);
        self.sending.next = self.sending.next.wrapping_add(1);
        let begin = SnapshotBegin { transfer, group: id, from, to, term, base };
        host.begin_transfer(link, &begin);
        self.sending.outgoing.push(Outgoing {
            receiver,
            begin,
            link: Some(link),
            permit: Some(permit),
            source,
            rest: Bytes::new(),
            unacked: VecDeque::new(),
            unacked_at: 0,
            sent: 0,
            taken: 0,
            checksum: 0,
            ended: false,
            progress_at: host.cx.now,
            reminders: 0,
            patience: 0,
        });
        true
    }
}
