//! The waiting reads of one group. A read waits until the protocol has confirmed it, and then until the state machine
//! has applied every entry that the read must observe.

use super::freshness::Freshness;
use crate::core::ids::Row;
use crate::group::StateMachine;
use crate::request::{Answer, ReadAnswer, ReadError, Reply, Unavailable};
use bytes::Bytes;
use raftyard_raft::{Instant, LogIndex, Raft, ReadState, ReadTicket, Term};
use raftyard_storage::prefetch::prefetch_start;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// The reply channel of a read.
pub(in crate::core) type ReadReply = Reply<Result<ReadAnswer, ReadError>>;

/// What a read waits for.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Wait {
    /// For the read check of this round or of a later round. If the read has a ticket, that may confirm it first.
    Check { round: u64, term: Term, ticket: Option<ReadTicket> },
    /// For the protocol to confirm the read.
    Ticket(ReadTicket),
    /// For the state machine to apply the entry at this index.
    Applied(LogIndex),
}

/// The round of read checks that a core sends at the end of its turn.
#[derive(Debug, Default)]
pub(in crate::core) struct NextRound {
    pub(in crate::core) number: u64,
    /// The replicas with new reads.
    pub(in crate::core) rows: Vec<Row>,
}

impl Wait {
    const fn round(&self) -> Option<u64> {
        if let Wait::Check { round, .. } = self { Some(*round) } else { None }
    }

    const fn lacks_ticket(&self) -> bool {
        matches!(self, Wait::Check { ticket: None, .. })
    }
}

#[derive(Debug)]
struct WaitingRead {
    wait: Wait,
    /// `None` for a barrier, which involves no call to the state machine.
    query: Option<Bytes>,
    expires: Instant,
    has_deadline: bool,
    reply: ReadReply,
}

/// A read that an engine can serve now.
pub(super) struct ReadyRead {
    pub(super) query: Bytes,
    pub(super) expires: Instant,
    /// Whether the caller may give up before the read times out.
    pub(super) has_deadline: bool,
    pub(super) reply: ReadReply,
}

/// The reads of a group, in the order in which they expire.
#[derive(Debug, Default)]
pub(in crate::core) struct Reads {
    waiting: Vec<WaitingRead>,
    /// Allocated on the first stale read. Most groups have none.
    pub(super) freshness: Option<Box<Freshness>>,
}

impl Reads {
    /// The number of waiting reads.
    pub(in crate::core) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Starts a read that may be stale by at most `staleness_max`.
    pub(in crate::core) fn begin_stale_read(
        &mut self,
        raft: &mut Raft,
        now: Instant,
        staleness_max: Duration,
    ) -> Result<Wait, raftyard_raft::ReadError> {
        self.freshness.get_or_insert_default().begin_read(raft, now, staleness_max)
    }

    /// Records a leader's response about this replica's age. The protocol discards that response when the replica loses its
    /// leader.
    pub(in crate::core) fn note_age(&mut self, raft: &Raft) {
        if let Some(freshness) = &mut self.freshness {
            freshness.take_answer(raft);
        }
    }

    /// When the first read expires.
    pub(in crate::core) fn next_expiry(&self) -> Option<Instant> {
        self.waiting.first().map(|read| read.expires)
    }

    pub(in crate::core) fn push(
        &mut self,
        wait: Wait,
        query: Option<Bytes>,
        times_out: Instant,
        deadline: Option<Instant>,
        reply: ReadReply,
    ) {
        // The caller has written the query, and the core looks at it when the read is confirmed.
        query.as_deref().into_iter().for_each(prefetch_start);

        let expires = deadline.map_or(times_out, |deadline| deadline.min(times_out));
        let position = self.waiting.iter().rposition(|read| read.expires <= expires).map_or(0, |earlier| earlier + 1);
        self.waiting.insert(position, WaitingRead { wait, query, expires, has_deadline: deadline.is_some(), reply });
    }

    /// Whether the replica is known to be in the next round, which has this number. A second listing is harmless.
    pub(in crate::core) fn has_joined_round(&self, number: u64) -> bool {
        self.waiting.last().is_some_and(|read| read.wait.round() == Some(number))
    }

    /// Whether the round with this number can confirm a read.
    pub(in crate::core) fn awaits_round(&self, number: u64) -> bool {
        self.waiting.iter().any(|read| read.wait.round().is_some_and(|round| round <= number))
    }

    /// Confirms the reads that have arrived before the round with this number was sent.
    pub(in crate::core) fn confirm_round(&mut self, number: u64, index: LogIndex) {
        for read in &mut self.waiting {
            if read.wait.round().is_some_and(|round| round <= number) {
                read.wait = Wait::Applied(index);
            }
        }
    }

    /// Renumbers the reads of a replica that comes from another core, so that no round in flight confirms them.
    /// `next_round` must then be sent for this replica.
    pub(in crate::core) fn restart_checks(&mut self, next_round: u64) {
        for read in &mut self.waiting {
            if let Wait::Check { round, .. } = &mut read.wait {
                *round = next_round;
            }
        }
    }

    /// Whether a read depends on its check alone.
    pub(in crate::core) fn needs_ticket(&self) -> bool {
        self.waiting.iter().any(|read| read.wait.lacks_ticket())
    }

    /// Gives a new ticket to the reads that depend on their checks alone, or fails them if there is no ticket.
    pub(in crate::core) fn give_ticket(&mut self, new: Option<ReadTicket>, answers: &mut impl Extend<Answer>) {
        for read in &mut self.waiting {
            if let Wait::Check { ticket: ticket @ None, .. } = &mut read.wait {
                *ticket = new;
            }
        }

        let lost = self.waiting.extract_if(.., |read| read.wait.lacks_ticket());
        answers.extend(lost.map(|read| Answer::Read(read.reply, Err(ReadError::LeaderChanged))));
    }

    /// Whether a read no longer waits for its confirmation.
    pub(in crate::core) fn has_confirmed(&self) -> bool {
        self.waiting.iter().any(|read| matches!(read.wait, Wait::Applied(_)))
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &Bytes> {
        self.waiting.iter().filter_map(|read| read.query.as_ref())
    }

    /// Serves the reads that are confirmed and whose index is applied, and fails the reads that can no longer be confirmed. The
    /// cost of each read is deducted from `budget`. Once the budget is exhausted, the remaining reads wait.
    ///
    /// # Errors
    /// The state machine panicked; the value is the panic's payload.
    pub(in crate::core) fn serve(
        &mut self,
        raft: &Raft,
        machine: &mut dyn StateMachine,
        budget: &mut Duration,
        answers: &mut impl Extend<Answer>,
    ) -> Result<(), Box<dyn std::any::Any + Send>> {
        let mut panicked = None;
        // `extract_if` calls the closure once for each read, in order.
        let ended = self.waiting.extract_if(.., |read| match state(raft, &mut read.wait) {
            ReadState::Waiting => false,
            ReadState::Ready(index) => index <= raft.applied(),
            ReadState::Lost => true,
        });
        for read in ended {
            let result = match (read.wait, &panicked) {
                (Wait::Check { .. } | Wait::Ticket(_), _) => Err(ReadError::LeaderChanged),
                (Wait::Applied(_), Some(_)) => Err(Unavailable::GroupFailed.into()),
                (Wait::Applied(_), None) => {
                    let answered = catch_unwind(AssertUnwindSafe(|| {
                        let Some(query) = &read.query else { return Bytes::new() };
                        if machine.cost_estimator().is_some() {
                            *budget = budget.saturating_sub(machine.estimate_cost(query));
                        }
                        machine.read(query)
                    }));
                    answered.map(|response| ReadAnswer { index: raft.applied(), response }).map_err(|panic| {
                        panicked = Some(panic);
                        Unavailable::GroupFailed.into()
                    })
                }
            };
            answers.extend([Answer::Read(read.reply, result)]);
            if budget.is_zero() && panicked.is_none() {
                break;
            }
        }
        if self.waiting.is_empty() {
            // An idle group keeps no memory for reads.
            self.waiting = Vec::new();
        }
        panicked.map_or(Ok(()), Err)
    }

    /// Resolves the confirmed barriers whose index an engine has finished applying.
    pub(super) fn pass_barriers(&mut self, raft: &Raft, applied: LogIndex, answers: &mut impl Extend<Answer>) {
        let passed = self.waiting.extract_if(.., |read| {
            read.query.is_none() && matches!(state(raft, &mut read.wait), ReadState::Ready(index) if index <= applied)
        });
        let answer = ReadAnswer { index: applied, response: Bytes::new() };
        answers.extend(passed.map(|read| Answer::Read(read.reply, Ok(answer.clone()))));
        if self.waiting.is_empty() {
            self.waiting = Vec::new();
        }
    }

    /// Passes the reads that an engine can serve now to `serve`. `is_ready` decides that from a confirmed read's
    /// index and query. Fails the reads that can no longer be confirmed, and the ready reads past their deadline.
    pub(super) fn take_ready(
        &mut self,
        now: Instant,
        raft: &Raft,
        is_ready: impl Fn(LogIndex, &Bytes) -> bool,
        answers: &mut impl Extend<Answer>,
        mut serve: impl FnMut(ReadyRead),
    ) {
        let ended = self.waiting.extract_if(.., |read| match state(raft, &mut read.wait) {
            ReadState::Waiting => false,
            ReadState::Ready(index) => read.query.as_ref().is_some_and(|query| is_ready(index, query)),
            ReadState::Lost => true,
        });
        for WaitingRead { wait, query, expires, has_deadline, reply } in ended {
            match wait {
                // A busy core handles its timers late.
                Wait::Applied(_) if has_deadline && expires <= now => {
                    answers.extend([Answer::Read(reply, Err(ReadError::TimedOut))]);
                }
                Wait::Applied(_) => {
                    serve(ReadyRead { query: query.unwrap_or_default(), expires, has_deadline, reply });
                }
                Wait::Check { .. } | Wait::Ticket(_) => {
                    answers.extend([Answer::Read(reply, Err(ReadError::LeaderChanged))])
                }
            }
        }
        if self.waiting.is_empty() {
            self.waiting = Vec::new();
        }
    }

    /// Fails the reads that have timed out.
    pub(in crate::core) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        let late = self.waiting.iter().take_while(|read| read.expires <= now).count();
        answers.extend(self.waiting.drain(..late).map(|read| Answer::Read(read.reply, Err(ReadError::TimedOut))));
    }

    /// Fails all reads, because this replica can no longer serve them.
    pub(in crate::core) fn fail_pending(&mut self, why: Unavailable, answers: &mut impl Extend<Answer>) {
        self.reject(why.into(), answers);
    }

    /// Fails all reads with this error.
    pub(in crate::core) fn reject(&mut self, error: ReadError, answers: &mut impl Extend<Answer>) {
        answers.extend(self.waiting.drain(..).map(|read| Answer::Read(read.reply, Err(error))));
    }
}

/// The state of a read. Once it is confirmed it no longer depends on the leader, only on the applied index.
fn state(raft: &Raft, wait: &mut Wait) -> ReadState {
    let state = match wait {
        Wait::Applied(index) => return ReadState::Ready(*index),
        Wait::Ticket(ticket) | Wait::Check { ticket: Some(ticket), .. } => raft.read_state(ticket),
        Wait::Check { term, .. } if *term == raft.term() && raft.has_leader() => ReadState::Waiting,
        Wait::Check { .. } => ReadState::Lost,
    };

    if let ReadState::Ready(index) = state {
        *wait = Wait::Applied(index);
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::Contained;
    use crate::core::testing::machine::Memory;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::group::{Commands, Responses};
    use asyncband::oneshot;
    use raftyard_raft::Body;

    type Waits = oneshot::Receiver<Result<ReadAnswer, ReadError>>;

    fn wait(reads: &mut Reads, wait: Wait, expires: u64) -> Waits {
        let (reply, answer) = oneshot::channel();
        reads.push(wait, Some(Bytes::new()), Instant(expires), None, reply);
        answer
    }

    #[test]
    fn read_waits_until_its_index_is_applied() {
        let (mut host, mut reads, mut answers) = (TestHost::new(), Reads::default(), Vec::new());
        let row = host.lead_group(1, &[1], &[]);
        let read = wait(&mut reads, Wait::Applied(LogIndex(2)), 100);
        let raft = &mut host.replicas[row].raft;
        reads.serve(raft, &mut Memory(b"old".to_vec()), &mut { Duration::MAX }, &mut answers).expect("no panic");
        assert!(answers.is_empty());
        raft.propose(Bytes::from_static(b"new")).expect("it leads");
        host.settle(row);
        reads
            .serve(&host.replicas[row].raft, &mut Memory(b"new".to_vec()), &mut { Duration::MAX }, &mut answers)
            .expect("no panic");
        answers.drain(..).for_each(Answer::deliver);
        let expected = ReadAnswer { index: LogIndex(2), response: Bytes::from_static(b"new") };
        assert_eq!(read.try_recv(), Ok(Ok(expected)));
    }

    #[test]
    fn unconfirmed_read_fails_when_leadership_is_lost() {
        let (mut host, mut reads, mut answers) = (TestHost::new(), Reads::default(), Vec::new());
        let row = host.lead_group(1, &[1, 2], &[]);
        host.receive_message(row, 2, 1, Body::AppendAccepted { matched: LogIndex(1) });
        let now = host.cx.now;
        let ticket = host.replicas[row].raft.read_index(now).expect("it has committed");
        let read = wait(&mut reads, Wait::Ticket(ticket), 100);
        reads
            .serve(&host.replicas[row].raft, &mut Memory::default(), &mut { Duration::MAX }, &mut answers)
            .expect("no panic");
        assert!(answers.is_empty(), "the read is not confirmed yet");
        host.receive_message(row, 2, 2, Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) });
        reads
            .serve(&host.replicas[row].raft, &mut Memory::default(), &mut { Duration::MAX }, &mut answers)
            .expect("no panic");
        answers.drain(..).for_each(Answer::deliver);
        assert_eq!(read.try_recv(), Ok(Err(ReadError::LeaderChanged)));
    }

    #[test]
    fn state_machine_panic_fails_the_remaining_reads_without_further_calls() {
        struct Once(u32);
        impl StateMachine for Once {
            fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
            fn read(&mut self, _: &Bytes) -> Bytes {
                self.0 += 1;
                panic!("the machine was told to panic");
            }
        }
        let (mut host, mut reads, mut answers) = (TestHost::new(), Reads::default(), Vec::new());
        let row = host.lead_group(1, &[1], &[]);
        let waiting = [(); 3].map(|()| wait(&mut reads, Wait::Applied(LogIndex(0)), 100));
        let mut machine = Once(0);
        assert!(reads.serve(&host.replicas[row].raft, &mut machine, &mut { Duration::MAX }, &mut answers).is_err());
        answers.drain(..).for_each(Answer::deliver);
        let failed = Err(ReadError::Unavailable(Unavailable::GroupFailed));
        assert!(waiting.iter().all(|read| read.try_recv().as_ref() == Ok(&failed)));
        assert_eq!(machine.0, 1);
    }

    #[test]
    fn costly_commands_and_reads_are_spread_over_turns() {
        struct Slow;
        impl StateMachine for Slow {
            fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
            fn cost_estimator(&self) -> Option<fn(&[u8]) -> Duration> {
                Some(|_| Duration::from_millis(5))
            }
        }
        assert_spread_over_turns(Box::new(Slow));
    }

    #[test]
    fn a_cost_that_depends_on_the_state_replaces_the_fixed_estimate() {
        struct Large(Duration);
        impl StateMachine for Large {
            fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
            fn cost_estimator(&self) -> Option<fn(&[u8]) -> Duration> {
                Some(|_| Duration::ZERO)
            }
            fn estimate_cost(&self, _: &[u8]) -> Duration {
                self.0
            }
        }
        assert_spread_over_turns(Box::new(Large(Duration::from_millis(5))));
    }

    /// Each command and each read of `machine` must cost 5 ms.
    fn assert_spread_over_turns(machine: Box<dyn StateMachine>) {
        let (mut host, mut answers) = (TestHost::new(), Vec::new());
        let row = host.lead_group(1, &[1], &[]);
        let group = &mut host.replicas[row];
        group.machine = Contained::new(machine);
        for _ in 0..5 {
            group.raft.propose(Bytes::from_static(b"slow")).expect("it leads");
            wait(&mut group.reads, Wait::Applied(LogIndex(0)), 100);
        }
        let receipt = group.raft.poll_persist(usize::MAX).expect("it has proposed").receipt;
        group.raft.handle_persisted(receipt);
        let turns = [(); 4].map(|()| {
            group
                .apply(usize::MAX, &mut Duration::from_millis(10), &mut Responses::default(), &mut answers)
                .expect("no panic");
            (group.raft.applied().0, answers.len())
        });
        assert_eq!(turns, [(3, 1), (5, 2), (6, 3), (6, 5)], "commands do not starve reads");
    }

    #[test]
    fn reads_expire_one_by_one() {
        let (mut reads, mut answers) = (Reads::default(), Vec::new());
        let [second, first] = [20, 10].map(|at| wait(&mut reads, Wait::Applied(LogIndex(9)), at));
        reads.expire(Instant(10), &mut answers);
        answers.drain(..).for_each(Answer::deliver);
        assert_eq!(first.try_recv(), Ok(Err(ReadError::TimedOut)));
        assert!(is_awaited(&second));
        assert_eq!(reads.next_expiry(), Some(Instant(20)));
    }
}
