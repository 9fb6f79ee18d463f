//! Applies the commands that only the logs of [earlier releases](crate::migrate) contain. Their effects must never change.

use super::{Applying, Call};
use crate::error::Rejection;
use crate::migrate::LastCommand;
use crate::partition::{ClientId, Record, Reply, Ticket, Verdict};
use crate::store::events::PartitionEvent;
use bytes::Bytes;
use raftyard_node::entries::LogPosition;
use std::io;
use std::sync::Arc;

impl Applying<'_, '_> {
    pub(super) fn write(
        &mut self,
        key: &Bytes,
        data: &Bytes,
        session: Option<(ClientId, u64)>,
        position: LogPosition,
    ) -> io::Result<Reply> {
        let call = Call::unchecked(key, data, position);
        let Some((client, stamp)) = session else { return self.write_if_new(call, Verdict::New) };
        let (group, &Record { horizon, sessions_max, .. }) = (self.hosted.record.group(), &*self.hosted.record);
        let verdict =
            self.transaction.with_aux_state(group, |aux_state, _| aux_state.legacy.check(client, stamp, horizon));

        let is_new = verdict == Verdict::New;
        let reply = self.write_if_new(call, verdict)?;
        if let (true, Reply::Response(response)) = (is_new, &reply) {
            let session = vec![(client, LastCommand { stamp, response: response.clone() })];
            self.transaction.with_aux_state(group, |aux_state, records| aux_state.add_legacy(group, session, records));
            self.limit_legacy_sessions(sessions_max);
        }
        Ok(reply)
    }

    pub(super) fn write_once(
        &mut self,
        key: &Bytes,
        data: &Bytes,
        ticket: &Ticket,
        position: LogPosition,
    ) -> io::Result<Reply> {
        let group = self.hosted.record.group();
        let verdict = self.transaction.with_aux_state(group, |aux_state, _| aux_state.check_ticket(ticket));

        let is_new = verdict == Verdict::New;
        let reply = self.write_if_new(Call::unchecked(key, data, position), verdict)?;
        if let (true, Reply::Response(response)) = (is_new, &reply) {
            self.transaction.with_aux_state(group, |aux_state, _| {
                aux_state.sessions.record(ticket, key, response.clone(), position.index)
            });
        }
        Ok(reply)
    }

    pub(super) fn limit_legacy_sessions(&mut self, sessions_max: u32) {
        let (group, record) = (self.hosted.record.group(), &mut self.hosted.record);
        if let Some(stamp) = self
            .transaction
            .with_aux_state(group, |aux_state, records| aux_state.evict_legacy(group, sessions_max, records))
        {
            Arc::make_mut(record).horizon = record.horizon.max(stamp);
            self.has_new_record = true;
        }
    }

    pub(super) fn import(&mut self, attempt: u64, chunks: u32, position: LogPosition) -> io::Result<Reply> {
        let group = self.hosted.record.group();
        if self.transaction.with_aux_state(group, |aux_state, _| aux_state.staged_of(attempt)) != chunks {
            return Ok(Reply::Rejected(Rejection::Stale(group)));
        }
        let staged = self.transaction.with_aux_state(group, |aux_state, records| aux_state.take_staged(group, records));
        let range = self.hosted.record.descriptor.range.clone();
        self.transaction.timer.set_bulk();
        let mut sink = self.transaction.local.store.restore(&range)?;
        // An empty snapshot has no chunks, so the staged chunks may belong to another attempt.
        staged.into_iter().take(chunks as usize).try_for_each(|chunk| sink.write(&chunk))?;
        let mut record = Record::clone(&self.hosted.record);
        record.descriptor.generation += 1;
        self.transaction.notify(PartitionEvent::Replaced { partition: record.descriptor.clone(), position });
        self.set_record(record);
        self.hosted.position = position;
        self.save();
        self.transaction.commit_with(|records| sink.finish(&range, records))?;
        self.transaction.local.activities().note_outdated_report(group);
        Ok(Reply::Record(Arc::clone(&self.hosted.record)))
    }
}
