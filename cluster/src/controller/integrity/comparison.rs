//! Decides from the checksums of a partition's replicas which of them are sound. This module performs no I/O.
//!
//! A voter has a say unless it is known to be faulty or is an unchecked copy. A checksum wins if at least two of those
//! voters have it, and if they are a majority of all such voters, including the absent ones. If the voters disagree and
//! no checksum wins, they are all disputed, and nothing is deleted.

use crate::local::Digest;
use crate::partition::Import;
use crate::quarantine::{DataVersion, Mark, Origin, QuarantineReason, Ruling, is_beyond_checking};
use raftyard_node::{Member, NodeId, ReplicaId};
use std::collections::BTreeSet;

/// What one member has contributed to a comparison.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) member: Member,
    pub(super) is_voter: bool,
    /// `None` if the member has not replied.
    pub(super) mark: Option<Mark>,
    pub(super) digest: Digest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The replica agrees with the sound voters that have replied, or its store cannot be compared.
    Agrees,
    Unknown,
    Quarantined(QuarantineReason),
}

#[derive(Debug)]
pub(super) struct Comparison {
    version: DataVersion,
    /// The import that was in progress. A replica may then agree although it lacks the data.
    pub(super) import: Option<Import>,
    findings: Vec<(Reading, Finding)>,
    /// Whether the absent voters could not change the result.
    is_conclusive: bool,
    /// Whether the voters may agree only because they have copied one replica. The copies then stay unchecked.
    is_beyond_checking: bool,
}

/// The result among the voters that are not known to be faulty.
struct Tally {
    reference: Option<u64>,
    is_disputed: bool,
    is_conclusive: bool,
}

impl Comparison {
    pub(super) fn new(version: DataVersion, mut readings: Vec<Reading>) -> Comparison {
        ignore_common_failure(&mut readings);
        let tally = Tally::new(&readings);
        let findings: Vec<Finding> = readings.iter().map(|reading| tally.judge(reading)).collect();

        let origins: Vec<Origin> =
            readings.iter().zip(&findings).filter_map(|(reading, finding)| reading.origin(*finding)).collect();

        Comparison {
            is_beyond_checking: is_beyond_checking(&origins),
            version,
            import: None,
            findings: readings.into_iter().zip(findings).collect(),
            is_conclusive: tally.is_conclusive,
        }
    }

    pub(super) fn findings(&self) -> &[(Reading, Finding)] {
        &self.findings
    }

    /// Whether all voters agree, but no further comparison can release their copies.
    pub(super) const fn is_futile(&self) -> bool {
        self.is_conclusive && self.is_beyond_checking
    }

    /// The changes to the members' marks. The `listed` nodes are disputed only because the manifest lists them.
    pub(super) fn rulings(&self, listed: &[NodeId]) -> Vec<(NodeId, Ruling)> {
        let rule = |(reading, finding): &(Reading, Finding)| {
            let node = reading.member.node;
            let ruling = self.rule(reading, *finding)?;

            // The operator may have decided the dispute since this reading, and a repeated ruling would undo that.
            let is_repeated = ruling == Ruling::Quarantine(QuarantineReason::Disputed)
                && reading.is_quarantined()
                && !listed.contains(&node);
            (!is_repeated).then_some((node, ruling))
        };

        self.findings.iter().filter_map(rule).collect()
    }

    /// The marks after the rulings, of the members that have replied.
    pub(super) fn marks(&self) -> impl Iterator<Item = (Member, Mark)> {
        self.findings.iter().filter_map(|(reading, finding)| {
            let ruling = self.rule(reading, *finding);
            let mark = ruling.into_iter().fold(reading.mark.clone()?, |mark, ruling| mark.after(ruling, self.version));
            Some((reading.member, mark))
        })
    }

    /// Whether a faulty replica may be deleted, because the sound replicas agree.
    pub(super) fn allows_discarding(&self, replica: ReplicaId) -> bool {
        self.is_conclusive
            && matches!(self.finding(replica), Finding::Quarantined(reason) if reason > QuarantineReason::Disputed)
    }

    /// Whether learners may become voters, and voters may be deleted. A repair cannot wait for the lost voters, so
    /// it needs only the agreement of all other voters.
    pub(super) fn allows_exchange(
        &self,
        promoted: &[ReplicaId],
        removed: &[ReplicaId],
        is_lost: impl Fn(Member) -> bool,
    ) -> bool {
        let stays = |reading: &Reading| reading.is_voter && !removed.contains(&reading.member.replica);
        let staying = || self.findings.iter().filter(|(reading, _)| stays(reading)).map(|(_, finding)| *finding);

        let is_disputed = self
            .findings
            .iter()
            .any(|(reading, finding)| reading.is_voter && *finding == Finding::Quarantined(QuarantineReason::Disputed));
        let are_copies_sound = promoted.iter().all(|learner| self.finding(*learner) == Finding::Agrees);
        if is_disputed || !are_copies_sound || !staying().any(|finding| finding == Finding::Agrees) {
            return false;
        }

        let keeps_faulty_instead =
            removed.len() > promoted.len() && staying().any(|finding| matches!(finding, Finding::Quarantined(_)));
        let mut working = self.findings.iter().filter(|(reading, _)| reading.is_voter && !is_lost(reading.member));
        let is_repair = working.all(|(reading, finding)| stays(reading) && *finding != Finding::Unknown);

        is_repair || self.is_conclusive && !keeps_faulty_instead
    }

    fn finding(&self, replica: ReplicaId) -> Finding {
        let found = self.findings.iter().find(|(reading, _)| reading.member.replica == replica);
        found.map_or(Finding::Unknown, |(_, finding)| *finding)
    }

    fn rule(&self, reading: &Reading, finding: Finding) -> Option<Ruling> {
        let mark = reading.mark.as_ref()?;
        let is_final = self.is_conclusive || reading.digest == Digest::Unsupported;

        match finding {
            Finding::Quarantined(reason) if !mark.has_store_failed() => Some(Ruling::Quarantine(reason)),
            Finding::Agrees if self.is_beyond_checking && reading.is_serving_copy() => None,
            Finding::Agrees if is_final && !mark.is_trusted() => Some(Ruling::Release(self.version)),
            _ => None,
        }
    }
}

/// A store whose checksum fails on every replica has no usable checksums. That must not stop its partitions from moving.
fn ignore_common_failure(readings: &mut [Reading]) {
    let has_failed = |reading: &Reading| matches!(reading.digest, Digest::Failed(_));
    let mut replied = readings.iter().filter(|reading| reading.mark.is_some());

    if replied.clone().count() >= 2 && replied.all(has_failed) {
        for reading in readings.iter_mut().filter(|reading| has_failed(reading)) {
            reading.digest = Digest::Unsupported;
        }
    }
}

impl Reading {
    pub(super) const fn checksum(&self) -> Option<u64> {
        if let Digest::Value(value) = self.digest { Some(value) } else { None }
    }

    fn is_quarantined(&self) -> bool {
        self.mark.as_ref().is_some_and(Mark::is_quarantined)
    }

    fn is_serving_copy(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.is_unchecked_copy && !mark.is_quarantined())
    }

    /// Returns `None` for a learner, and for a copy that is released now because it is quarantined but agrees. A store
    /// without checksums takes no part either.
    fn origin(&self, finding: Finding) -> Option<Origin> {
        let mark = self.mark.clone().unwrap_or_default();
        let is_released = mark.is_unchecked_copy && mark.is_quarantined() && finding == Finding::Agrees;
        let is_incomparable = self.digest == Digest::Unsupported && !mark.is_faulty();

        (self.is_voter && !is_released && !is_incomparable).then(|| Origin::new(mark.is_unchecked_copy, mark.reason))
    }

    fn may_be_sound_voter(&self) -> bool {
        self.is_voter && !self.mark.as_ref().is_some_and(Mark::is_faulty)
    }

    fn has_say(&self) -> bool {
        let is_copy = self.mark.as_ref().is_some_and(|mark| mark.is_unchecked_copy);
        self.may_be_sound_voter() && !is_copy && self.digest != Digest::Unsupported
    }
}

impl Tally {
    fn new(readings: &[Reading]) -> Tally {
        let voters = || readings.iter().filter(|reading| reading.may_be_sound_voter());
        let checksums: BTreeSet<u64> = voters().filter_map(Reading::checksum).collect();

        let electorate = || readings.iter().filter(|reading| reading.has_say());
        let wins = |checksum: &u64| {
            let votes = electorate().filter(|reading| reading.checksum() == Some(*checksum)).count();
            votes >= 2 && votes * 2 > electorate().count()
        };
        if let Some(winner) = checksums.iter().copied().find(wins) {
            return Tally { reference: Some(winner), is_disputed: false, is_conclusive: true };
        }
        if checksums.len() > 1 {
            return Tally { reference: None, is_disputed: true, is_conclusive: false };
        }

        let compared = voters().filter_map(Reading::checksum).count();
        let incomparable = voters().filter(|reading| reading.digest == Digest::Unsupported).count();
        let is_unanimous = compared > 0 && compared + incomparable == voters().count();

        // A disputed replica is not right just because the store of its opponent has failed.
        let marks = || readings.iter().filter(|reading| reading.is_voter).filter_map(|reading| reading.mark.as_ref());
        let wins_by_default =
            marks().any(Mark::has_store_failed) && marks().any(|mark| mark.reason == Some(QuarantineReason::Disputed));

        let shares_dispute = voters().any(|reading| reading.checksum().is_some() && reading.is_quarantined());
        let is_mostly_incomparable = incomparable * 2 > voters().count();
        let is_conclusive = is_unanimous && !wins_by_default || is_mostly_incomparable && !shares_dispute;
        if shares_dispute && !is_conclusive {
            // A voter that has missed the dispute has the same data as a disputed voter, so it must not serve either.
            return Tally { reference: None, is_disputed: true, is_conclusive };
        }

        Tally { reference: checksums.first().copied(), is_disputed: false, is_conclusive }
    }

    fn judge(&self, reading: &Reading) -> Finding {
        let mark = reading.mark.clone().unwrap_or_default();
        let unless_marked = |finding| mark.reason.map_or(finding, Finding::Quarantined);

        match (&reading.digest, self.reference) {
            _ if mark.has_store_failed() => unless_marked(Finding::Unknown),
            (Digest::Value(own), Some(reference)) if *own != reference => {
                Finding::Quarantined(QuarantineReason::Differs)
            }
            (Digest::Value(_), Some(_)) if self.is_conclusive => Finding::Agrees,
            (Digest::Value(_), Some(_)) | (Digest::Unsupported, _) => unless_marked(Finding::Agrees),
            (Digest::Value(_), None) if self.is_conclusive => unless_marked(Finding::Agrees),
            (Digest::Value(_), None) if self.is_disputed && reading.is_voter => {
                unless_marked(Finding::Quarantined(QuarantineReason::Disputed))
            }
            _ => unless_marked(Finding::Unknown),
        }
    }
}

#[cfg(test)]
mod tests;
