//! Combines consecutive `SET` commands of a pipeline into one log entry, so that they share the cost of a proposal.
//!
//! The entry is an `MSET`, which every release can apply. A new kind of entry could also combine other commands and
//! other slots, but the first pipeline would then prevent a downgrade of the cluster.

use super::admission::Reservation;
use super::job::{Job, Running};
use super::store::Store;
use crate::machine::command::Draft;

/// Maximum number of commands in a batch.
const COMMANDS_MAX: usize = 64;
/// Maximum size of a batch. Combining copies the values, which for larger values costs more than it saves.
const BYTES_MAX: usize = 16 << 10;

/// Plain `SET` commands for one slot that have been admitted, but not proposed yet.
pub(crate) struct SetBatch {
    drafts: Vec<Draft>,
    /// The memory that the commands have reserved.
    reservation: Reservation,
    bytes: usize,
    bytes_max: usize,
}

impl SetBatch {
    /// A batch is never larger than `request_bytes_max`, so it always fits into a log entry.
    pub(crate) fn new(request_bytes_max: usize) -> SetBatch {
        SetBatch {
            drafts: Vec::new(),
            reservation: Reservation::default(),
            bytes: 0,
            bytes_max: request_bytes_max.min(BYTES_MAX),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.drafts.len()
    }

    /// Adds a job, or returns the job if it cannot be part of this batch.
    pub(crate) fn try_add(&mut self, job: Job) -> Option<Job> {
        match job.into_plain_set(|draft| self.accepts(draft)) {
            Ok((draft, reservation)) => {
                self.reservation.absorb(reservation);
                self.bytes += draft.bytes();
                self.drafts.push(draft);
                None
            }
            Err(job) => Some(job),
        }
    }

    fn accepts(&self, draft: &Draft) -> bool {
        self.drafts.len() < COMMANDS_MAX
            && self.bytes + draft.bytes() <= self.bytes_max
            && self.drafts.first().is_none_or(|first| first.slot == draft.slot)
    }

    /// Proposes the commands, if there are any, and empties the batch. The result applies to each of the commands.
    pub(crate) fn start(&mut self, store: &Store) -> Option<Running> {
        let draft = if self.drafts.len() > 1 { Draft::set_many(&self.drafts) } else { self.drafts.pop()? };
        self.drafts.clear();
        self.bytes = 0;
        Some(Running::write(store, draft, std::mem::take(&mut self.reservation)))
    }
}
