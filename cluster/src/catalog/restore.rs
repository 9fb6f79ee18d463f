//! The state of a restore in the manifest. Each partition stores its own progress.

use crate::error::Rejection;
use serde::{Deserialize, Serialize};

/// Whether a backup is restored into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Restore {
    Never,
    /// The partitions get the backup's ranges. Before format 3, they also get their data in this state.
    InProgress(Claim),
    /// The value is the backup's id.
    Done(u64),
    /// Every range has begun its import, so a partition that serves is complete. This and all later variants need
    /// format 3.
    Loading(Claim),
    /// The data is being deleted. The claim names no backup.
    Cancelling(Claim),
    /// Like `Never`, except that the claims up to this round have no effect.
    Cancelled(u32),
}

/// The call that is restoring a backup. A later call takes over, and only the last call can end the restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) backup: u64,
    /// The number of earlier claims. A repeated command therefore cannot renew a claim that was lost.
    pub(crate) round: u32,
    pub(crate) nonce: u64,
}

impl Restore {
    /// The claim of the call that restores.
    pub(crate) const fn claim(self) -> Option<Claim> {
        match self {
            Restore::InProgress(claim) | Restore::Loading(claim) => Some(claim),
            _ => None,
        }
    }

    pub(crate) const fn is_cancelled(self) -> bool {
        matches!(self, Restore::Cancelling(_) | Restore::Cancelled(_))
    }

    /// The lowest round that has an effect.
    pub(crate) const fn next_round(self) -> u32 {
        match self {
            Restore::Never => 0,
            Restore::InProgress(claim) | Restore::Loading(claim) | Restore::Cancelling(claim) => claim.round + 1,
            Restore::Cancelled(round) => round + 1,
            Restore::Done(_) => u32::MAX,
        }
    }

    pub(super) fn begin(&mut self, claim: Claim) -> Result<(), Rejection> {
        let backup = if let Restore::Done(id) = *self { Some(id) } else { self.claim().map(|known| known.backup) };
        if backup.is_some_and(|backup| backup != claim.backup) {
            return Err(Rejection::NotEmpty);
        }

        match self {
            _ if claim.round < self.next_round() => {}
            Restore::Never | Restore::Cancelled(_) | Restore::InProgress(_) => *self = Restore::InProgress(claim),
            Restore::Loading(_) => *self = Restore::Loading(claim),
            Restore::Done(_) | Restore::Cancelling(_) => {}
        }
        Ok(())
    }

    /// Takes a step, unless another call has taken over.
    pub(super) fn advance(&mut self, claim: Claim, next: Restore) {
        if self.claim() == Some(claim) {
            *self = next;
        }
    }

    pub(super) fn begin_cancelling(&mut self, claim: Claim) {
        match self {
            _ if claim.round < self.next_round() => {}
            Restore::InProgress(_) | Restore::Loading(_) | Restore::Cancelling(_) => *self = Restore::Cancelling(claim),
            // The cluster may have its clients' data, so this only rejects a claim that is in flight.
            Restore::Never | Restore::Cancelled(_) => *self = Restore::Cancelled(claim.round),
            Restore::Done(_) => {}
        }
    }

    pub(super) fn end_cancelling(&mut self, claim: Claim) {
        if *self == Restore::Cancelling(claim) {
            *self = Restore::Cancelled(claim.round);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_commands_neither_revive_a_cancelled_restore_nor_cancel_the_next_one() {
        let first = Claim { backup: 1, round: 0, nonce: 1 };
        let cancellation = Claim { backup: 0, round: 1, nonce: 3 };
        let mut state = Restore::Loading(first);
        state.begin_cancelling(cancellation);
        state.end_cancelling(cancellation);

        state.begin(first).unwrap();
        state.advance(first, Restore::Done(1));
        assert_eq!(state, Restore::Cancelled(1));

        let second = Claim { backup: 2, round: 2, nonce: 2 };
        state.begin(second).unwrap();
        state.begin_cancelling(cancellation);
        state.end_cancelling(cancellation);
        assert_eq!(state, Restore::InProgress(second));
    }
}
