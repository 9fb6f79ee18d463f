//! A group's pending operator requests: a membership change and a leadership transfer. There is at most one of each, because the
//! protocol accepts only one at a time. Several callers may wait for the same transfer.

use crate::request::{Answer, ChangeError, Changed, ControlError, NotProposed, Reply, Unknown};
use raftyard_raft::{ConfigurationEntry, Entry, EntryKind, Instant, LogPosition, Raft, ReplicaId, Role, Term};

/// Maximum number of callers that wait for one leadership transfer. Further callers get `ControlError::TransferInProgress`.
const CALLERS_MAX: usize = 1024;

/// The reply channel of a membership change.
pub(in crate::core) type ChangeReply = Reply<Result<Changed, ChangeError>>;

/// The progress of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeStep {
    /// Waits until the entry at this position is applied. That entry starts the change, and also completes it unless the new
    /// configuration is joint.
    Begin(LogPosition),
    /// Waits for the next configuration that is not joint, which completes the change.
    End,
    /// Waits for the configuration entry of this term, which the forced election starts. Configurations from earlier terms may be
    /// applied first.
    Forced(Term),
}

#[derive(Debug)]
struct Change {
    step: ChangeStep,
    expires: Instant,
    reply: ChangeReply,
}

#[derive(Debug)]
struct Transfer {
    to: ReplicaId,
    /// The deadline of the most recent caller.
    expires: Instant,
    /// The callers that requested this transfer.
    replies: Vec<Reply<Result<(), ControlError>>>,
}

/// The pending requests. Most groups have none.
#[derive(Debug, Default)]
pub(in crate::core) struct Control {
    change: Option<Change>,
    transfer: Option<Transfer>,
}

impl Control {
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.change.is_none() && self.transfer.is_none()
    }

    pub(in crate::core) fn next_expiry(&self) -> Option<Instant> {
        let change = self.change.as_ref().map(|change| change.expires);
        change.into_iter().chain(self.transfer.as_ref().map(|transfer| transfer.expires)).min()
    }

    /// Registers the caller of a membership change that starts with the entry at `position`.
    pub(in crate::core) fn await_change(
        &mut self,
        position: LogPosition,
        expires: Instant,
        reply: ChangeReply,
        answers: &mut impl Extend<Answer>,
    ) {
        self.replace(Change { step: ChangeStep::Begin(position), expires, reply }, answers);
    }

    /// Registers the caller of a forced membership change. Its entry does not exist until the replica wins the forced election
    /// for `term`.
    pub(in crate::core) fn await_force(
        &mut self,
        term: Term,
        expires: Instant,
        reply: ChangeReply,
        answers: &mut impl Extend<Answer>,
    ) {
        self.replace(Change { step: ChangeStep::Forced(term), expires, reply }, answers);
    }

    /// The protocol accepts a change only when the previous one is complete. So if an earlier caller still waits, this
    /// replica lost its leadership meanwhile and does not know the outcome.
    fn replace(&mut self, change: Change, answers: &mut impl Extend<Answer>) {
        if let Some(lost) = self.change.replace(change) {
            answers.extend([lost.unknown(Unknown::LeaderChanged)]);
        }
    }

    pub(in crate::core) fn await_transfer(
        &mut self,
        to: ReplicaId,
        expires: Instant,
        reply: Reply<Result<(), ControlError>>,
        answers: &mut impl Extend<Answer>,
    ) {
        // The protocol accepts a second transfer only to the same member. If an earlier transfer to another member is still
        // pending, this replica regained leadership before it learned who had taken over.
        match &mut self.transfer {
            Some(transfer) if transfer.to == to && transfer.replies.len() >= CALLERS_MAX => {
                answers.extend([Answer::Transfer(reply, Err(ControlError::TransferInProgress { to }))]);
            }
            Some(transfer) if transfer.to == to => {
                transfer.expires = transfer.expires.max(expires);
                transfer.replies.push(reply);
            }
            transfer => {
                if let Some(before) = transfer.replace(Transfer { to, expires, replies: vec![reply] }) {
                    answers.extend(before.answer(Err(ControlError::TimedOut)));
                }
            }
        }
    }

    /// Notes that an entry was applied. `held` is the membership change that the entry contains, if any.
    pub(super) fn handle_applied(
        &mut self,
        entry: &Entry,
        replica: Option<&ConfigurationEntry>,
        answers: &mut impl Extend<Answer>,
    ) {
        let Some(change) = &mut self.change else { return };
        match change.step {
            ChangeStep::Begin(position) if entry.index < position.index => return,
            ChangeStep::Begin(position) if entry.position() != position || entry.kind != EntryKind::Configuration => {
                // Another entry was committed at this index, so the change never will be.
                let change = self.change.take().expect("checked above");
                return answers.extend([change.answer(Err(NotProposed::Superseded.into()))]);
            }
            ChangeStep::Begin(_) => change.step = ChangeStep::End,
            ChangeStep::Forced(term) if entry.term < term || (entry.term == term && replica.is_none()) => return,
            ChangeStep::Forced(term) if entry.term > term || replica.is_some_and(|replica| !replica.forced) => {
                // Another leader was elected before this replica could lead.
                let change = self.change.take().expect("checked above");
                return answers.extend([change.unknown(Unknown::LeaderChanged)]);
            }
            ChangeStep::Forced(_) | ChangeStep::End => {}
        }
        if replica.is_some_and(|replica| !replica.configuration.is_joint()) {
            let change = self.change.take().expect("checked above");
            answers.extend([change.answer(Ok(Changed { index: entry.index }))]);
        }
    }

    /// Fails the pending change after a snapshot has replaced the log. The snapshot may cover its entry, so the outcome is
    /// unknown.
    pub(super) fn forget_change(&mut self, answers: &mut impl Extend<Answer>) {
        if let Some(lost) = self.change.take() {
            answers.extend([lost.unknown(Unknown::LeaderChanged)]);
        }
    }

    /// Responds to the callers of a leadership transfer if the transfer has ended.
    pub(in crate::core) fn check_transfer(&mut self, raft: &Raft, answers: &mut impl Extend<Answer>) {
        let Some(transfer) = &self.transfer else { return };
        let result = match (raft.role(), raft.transferee(), raft.leader()) {
            (Role::Leader, Some(_), _) => return,
            (Role::Leader, None, _) => Err(ControlError::TimedOut),
            (_, _, Some(leader)) if leader.replica == transfer.to => Ok(()),
            (_, _, Some(leader)) => Err(ControlError::LeaderChanged { leader: Some(leader.node) }),
            // An election is in progress, and its winner determines the outcome.
            (_, _, None) => return,
        };
        answers.extend(self.transfer.take().expect("checked above").answer(result));
    }

    /// Fails the requests that have expired.
    pub(in crate::core) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        if let Some(late) = self.change.take_if(|change| change.expires <= now) {
            answers.extend([late.unknown(Unknown::TimedOut)]);
        }
        if let Some(late) = self.transfer.take_if(|transfer| transfer.expires <= now) {
            answers.extend(late.answer(Err(ControlError::LeaderChanged { leader: None })));
        }
    }

    /// Fails all requests, because this replica will not learn their outcome.
    pub(in crate::core) fn fail_pending(&mut self, why: Unknown, answers: &mut impl Extend<Answer>) {
        if let Some(lost) = self.change.take() {
            answers.extend([lost.unknown(why)]);
        }
        if let Some(lost) = self.transfer.take() {
            answers.extend(lost.answer(Err(ControlError::Unavailable(why.into()))));
        }
    }
}

impl Change {
    fn answer(self, result: Result<Changed, ChangeError>) -> Answer {
        Answer::Change(self.reply, result)
    }

    fn unknown(self, why: Unknown) -> Answer {
        self.answer(Err(ChangeError::Unknown(why)))
    }
}

impl Transfer {
    fn answer(self, result: Result<(), ControlError>) -> impl Iterator<Item = Answer> {
        self.replies.into_iter().map(move |reply| Answer::Transfer(reply, result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{TestHost, is_awaited};
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::{Body, Configuration, LogIndex, Member, MemberChange, NodeId};
    use std::time::Duration;

    const AT: LogPosition = LogPosition { index: LogIndex(5), term: Term(2) };

    fn entry(index: u64, term: u64, kind: EntryKind) -> Entry {
        Entry { term: Term(term), index: LogIndex(index), kind, data: Bytes::new() }
    }

    fn change(configuration: &Configuration, forced: bool) -> ConfigurationEntry {
        ConfigurationEntry { configuration: configuration.clone(), context: Bytes::new(), forced }
    }

    fn deliver(answers: &mut Vec<Answer>) {
        answers.drain(..).for_each(Answer::deliver);
    }

    #[test]
    fn joint_change_completes_when_the_final_configuration_is_applied() {
        let member = |n| Member { replica: ReplicaId(n), node: NodeId(n) };
        let before = Configuration::new(vec![member(1), member(2)]).expect("distinct nodes");
        let joint = before.changed(&[MemberChange::Remove(ReplicaId(2)), MemberChange::AddVoter(member(3))]);
        let joint = joint.expect("a replacement");
        let (mut control, mut answers, (reply, answer)) = (Control::default(), Vec::new(), oneshot::channel());
        control.await_change(AT, Instant(100), reply, &mut answers);
        control.handle_applied(&entry(5, 2, EntryKind::Configuration), Some(&change(&joint, false)), &mut answers);
        deliver(&mut answers);
        assert!(is_awaited(&answer), "the configuration is still joint");
        control.handle_applied(
            &entry(7, 2, EntryKind::Configuration),
            Some(&change(&joint.left(), false)),
            &mut answers,
        );
        deliver(&mut answers);
        assert_eq!(answer.try_recv(), Ok(Ok(Changed { index: LogIndex(7) })));
        assert!(control.is_empty());
    }

    #[test]
    fn overwritten_change_fails_as_superseded() {
        let (mut control, mut answers, (reply, answer)) = (Control::default(), Vec::new(), oneshot::channel());
        control.await_change(AT, Instant(100), reply, &mut answers);
        control.handle_applied(&entry(4, 1, EntryKind::Command), None, &mut answers);
        assert!(answers.is_empty(), "the entry precedes the change");
        let other = Configuration::joining();
        control.handle_applied(&entry(5, 3, EntryKind::Configuration), Some(&change(&other, false)), &mut answers);
        deliver(&mut answers);
        let superseded = ChangeError::NotProposed(NotProposed::Superseded);
        assert_eq!(answer.try_recv(), Ok(Err(superseded)));
    }

    #[test]
    fn forced_change_completes_with_the_entry_of_its_own_term() {
        let (mut control, mut answers, (reply, answer)) = (Control::default(), Vec::new(), oneshot::channel());
        control.await_force(Term(3), Instant(100), reply, &mut answers);
        let members = change(&Configuration::joining(), true);
        control.handle_applied(&entry(5, 2, EntryKind::Configuration), Some(&members), &mut answers);
        assert!(answers.is_empty(), "an earlier change was applied late");
        control.handle_applied(&entry(6, 3, EntryKind::Command), None, &mut answers);
        control.handle_applied(&entry(7, 3, EntryKind::Configuration), Some(&members), &mut answers);
        deliver(&mut answers);
        assert_eq!(answer.try_recv(), Ok(Ok(Changed { index: LogIndex(7) })));
    }

    /// A replica that loses the forced election follows the winner, and applies the entries that the winner commits.
    #[test]
    fn another_leaders_change_does_not_complete_a_forced_change() {
        for term in [3, 4] {
            let (mut control, mut answers, (reply, answer)) = (Control::default(), Vec::new(), oneshot::channel());
            control.await_force(Term(3), Instant(100), reply, &mut answers);
            let members = change(&Configuration::joining(), term > 3);
            control.handle_applied(&entry(7, term, EntryKind::Configuration), Some(&members), &mut answers);
            deliver(&mut answers);
            assert_eq!(answer.try_recv(), Ok(Err(ChangeError::Unknown(Unknown::LeaderChanged))));
        }
    }

    #[test]
    fn all_callers_of_the_same_transfer_get_its_result() {
        let mut host = TestHost::new();
        let row = host.lead_group(1, &[1, 2, 3], &[]);
        let (mut control, mut answers) = (Control::default(), Vec::new());
        let waiting = [(2, 10), (2, 20)].map(|(to, expires)| {
            let (reply, answer) = oneshot::channel();
            control.await_transfer(ReplicaId(to), Instant(expires), reply, &mut answers);
            answer
        });
        control.expire(Instant(10), &mut answers);
        assert!(answers.is_empty(), "the later one still has time, and both get the same answer");
        host.receive_message(row, 2, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
        control.check_transfer(&host.replicas[row].raft, &mut answers);
        deliver(&mut answers);
        assert_eq!(waiting.map(|answer| answer.try_recv()), [Ok(Ok(())), Ok(Ok(()))]);
    }

    #[test]
    fn callers_of_one_transfer_are_limited() {
        let (mut control, mut answers) = (Control::default(), Vec::new());
        let mut ask = || control.await_transfer(ReplicaId(2), Instant(10), oneshot::channel().0, &mut answers);
        (0..100_000).for_each(|_| ask());
        assert!(answers.len() > 90_000, "{} were refused", answers.len());
    }

    #[test]
    fn transfer_completes_when_a_new_leader_is_known() {
        let outcomes = [(2, Ok(())), (3, Err(ControlError::LeaderChanged { leader: Some(NodeId(3)) }))];
        for (leader, expected) in outcomes {
            let mut host = TestHost::new();
            let row = host.lead_group(1, &[1, 2, 3], &[]);
            let now = host.cx.now;
            host.replicas[row].raft.transfer_leadership(now, ReplicaId(2)).expect("it is a voter");
            let (mut control, mut answers, (reply, answer)) = (Control::default(), Vec::new(), oneshot::channel());
            control.await_transfer(ReplicaId(2), now.after(Duration::from_secs(9)), reply, &mut answers);
            control.check_transfer(&host.replicas[row].raft, &mut answers);
            assert!(answers.is_empty(), "the transfer is in progress");
            host.receive_message(row, leader, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
            control.check_transfer(&host.replicas[row].raft, &mut answers);
            deliver(&mut answers);
            assert_eq!(answer.try_recv(), Ok(expected));
        }
    }

    #[test]
    fn requests_expire_in_deadline_order() {
        let (mut control, mut answers) = (Control::default(), Vec::new());
        let ((reply, changed), (other, transferred)) = (oneshot::channel(), oneshot::channel());
        control.await_change(AT, Instant(20), reply, &mut answers);
        control.await_transfer(ReplicaId(2), Instant(10), other, &mut answers);
        assert_eq!(control.next_expiry(), Some(Instant(10)));
        control.expire(Instant(10), &mut answers);
        deliver(&mut answers);
        assert!(transferred.try_recv().is_ok() && is_awaited(&changed));
        control.expire(Instant(20), &mut answers);
        deliver(&mut answers);
        assert_eq!(changed.try_recv(), Ok(Err(ChangeError::Unknown(Unknown::TimedOut))));
    }
}
