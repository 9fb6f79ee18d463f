//! Client sessions: a command takes effect at most once, however often it is proposed.
//!
//! Replicas of different releases run this code on the same log. The encodings, the responses and the order of eviction must
//! therefore never change.

use crate::group::Command;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A random prefix that distinguishes the commands of a session from all other commands.
const MARK: [u8; 16] = *b"\x9b\x1e\xd4\x07\x6c\xf3\x58\xa2\x35\xe0\x8d\x49\xb7\x12\xca\x7f";
/// Length of the header before the caller's data: the mark, the session's id and the command's number.
const HEAD_BYTES: usize = 32;
/// The first byte of a response.
const DONE: u8 = 0;
const EXPIRED: u8 = 1;

/// The client's side of a session. A session makes it safe to propose a command again after an unknown outcome.
///
/// A session numbers its commands. The group's state machine keeps a [`Sessions`] table, which recognises a repeated
/// command. The table then returns the original response instead of applying the command again.
///
/// A session has one command in flight at a time. Wait for a command's response before you create the next command. You
/// may skip the wait only if you no longer need that response.
///
/// This type only encodes commands and decodes responses. Most programs should use `SessionClient` in the `raftyard` crate,
/// which also opens the session, proposes and retries. If you write the retry loop yourself, remember that
/// [`NotProposed`](crate::request::ProposeError::NotProposed) means only that the latest attempt was not proposed. If an
/// earlier attempt returned [`Unknown`](crate::request::ProposeError::Unknown), the command may have been applied.
///
/// A session expires if the group loses the entry that opened it, because the group is recreated from a file
/// (`Node::import_group`) or its membership is forced (`GroupHandle::force_membership`).
///
/// # Examples
///
/// The example calls the [`Sessions`] table directly. In a program, each command travels through the group's log.
///
/// ```
/// # use {bytes::Bytes, raftyard_raft::{LogIndex, Term}};
/// # use raftyard_runtime::{group::Command, session::{Session, SessionError, Sessions}};
/// let (mut sessions, mut index, mut payments) = (Sessions::new(1000), 0, 0);
/// let mut commit = |data: &Bytes| {
///     index += 1;
///     sessions.apply(Command { index: LogIndex(index), term: Term(1), data }, |_| {
///         payments += 1;
///         Bytes::from("paid")
///     })
/// };
///
/// let mut session = Session::opened(&commit(&Session::open()))?;
/// let command = session.command("pay 5");
/// assert_eq!(Session::response(&commit(&command))?, "paid");
/// // A retry gets the same response, and the payment is not repeated.
/// assert_eq!(Session::response(&commit(&command))?, "paid");
/// assert_eq!(payments, 1);
/// # Ok::<(), SessionError>(())
/// ```
#[derive(Debug)]
pub struct Session {
    id: u64,
    number: u64,
}

/// The reason why a session's command has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The state machine has either evicted this session to make space for newer sessions, lost it in a restore, or
    /// already applied a later command from this session. This attempt did not apply the command, but an earlier
    /// attempt may have. Open a new session.
    #[error("the session has expired, so the state machine no longer has its last response; open a new session")]
    Expired,
    /// The response did not come from [`Sessions::apply`]. Either the state machine has no session table, or it did not
    /// pass the command to that table.
    #[error("the response does not belong to a session; the state machine must pass commands to Sessions::apply")]
    NoSession,
}

impl Session {
    /// Returns the command that opens a session. Propose it, and pass the response to [`opened`](Session::opened).
    ///
    /// If the outcome is unknown, propose the command again. A retry may open a second session. The unused session is
    /// harmless: it occupies one row in the table until it is evicted.
    #[must_use]
    pub fn open() -> Bytes {
        head(0, 0).into()
    }

    /// Creates a session from the response to the [`open`](Session::open) command.
    ///
    /// # Errors
    /// Returns an error if `response` is not the response to a successful `open` command.
    pub fn opened(response: &Bytes) -> Result<Session, SessionError> {
        // An id is a log index, so a group that has lost entries can issue it to a second client. The table accepts any
        // rising numbers. With a random start, the two clients share no number, so neither client's command counts as a
        // retry of the other's. The client with the lower numbers finds its session expired. The top bit leaves space
        // to count.
        Session::opened_after(response, RandomState::new().hash_one(response) >> 1)
    }

    /// Like [`opened`](Session::opened), but the commands are numbered from `number + 1`, for reproducible simulations.
    #[doc(hidden)]
    pub fn opened_after(response: &Bytes, number: u64) -> Result<Session, SessionError> {
        let response = Session::response(response)?;
        let id = response[..].try_into().map_err(|_| SessionError::NoSession)?;
        Ok(Session { id: u64::from_le_bytes(id), number })
    }

    /// Creates the session's next command by adding a 32-byte session header to `data`.
    ///
    /// Propose the returned bytes on the leader. To retry, propose the same bytes again. Do not call this method again
    /// for a retry, because each call creates a different command.
    #[must_use]
    pub fn command(&mut self, data: impl AsRef<[u8]>) -> Bytes {
        self.number += 1;
        let mut command = head(self.id, self.number);
        command.extend_from_slice(data.as_ref());
        command.into()
    }

    /// Extracts the response that the state machine returned when it first applied the command.
    ///
    /// # Errors
    /// Returns an error if the session has expired, or if `response` did not come from [`Sessions::apply`].
    pub fn response(response: &Bytes) -> Result<Bytes, SessionError> {
        match response.first() {
            Some(&DONE) => Ok(response.slice(1..)),
            Some(&EXPIRED) => Err(SessionError::Expired),
            _ => Err(SessionError::NoSession),
        }
    }
}

fn head(id: u64, number: u64) -> Vec<u8> {
    [&MARK[..], &id.to_le_bytes(), &number.to_le_bytes()].concat()
}

/// The state machine's table of [sessions](Session). For each session, the table holds the last command's sequence
/// number and response.
///
/// Pass every command through [`apply`](Sessions::apply), including commands that belong to no session.
///
/// The table is part of the replicated state, so the state machine must store the table together with the rest of its
/// state:
///
/// - An in-memory state machine includes the output of [`encode`](Sessions::encode) in its snapshots, and restores the
///   table with [`decode`](Sessions::decode).
/// - A state machine with durable storage stores the rows from [`take_changes`](Sessions::take_changes) in the same
///   transaction as the effects of the commands. It loads the table with [`from_rows`](Sessions::from_rows).
///
/// The data that you pass to `export_state` may include the table. A group that imports this data starts a new log.
/// Clients cannot use their old sessions in that group, and must open new sessions.
#[derive(Clone, Debug)]
pub struct Sessions {
    max: usize,
    all: BTreeMap<u64, LastCommand>,
    /// Session ids by the index of their last command, so that every replica evicts the least recently used session first.
    by_use: BTreeMap<u64, u64>,
    /// Sessions that changed since `take_changes`, and whether each existed at that time. A session that is opened and evicted
    /// in between leaves no entry. That limits this map to twice the size of the table, even if `take_changes` is never called.
    changed: BTreeMap<u64, bool>,
}

/// The last command of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LastCommand {
    index: u64,
    number: u64,
    response: Bytes,
}

/// The id of a session whose `open` command has an index that the table has already passed.
///
/// Such a command has two possible causes, which look the same. Either a restart replays it, or the table was copied from
/// another log by `export_state`. So the command changes nothing and only returns this id. No client receives the response to
/// a replayed command. A later command that carries the id therefore proves that the table came from another log.
#[derive(Clone, Copy)]
struct ProvisionalId {
    /// A 31-bit hash of the table that issued the id. It ensures that a replay never discards a later table.
    fingerprint: u32,
    /// The index of the `open` command.
    index: u32,
}

impl ProvisionalId {
    /// Set in every provisional id. An ordinary id is a log index, which never has this bit.
    const FLAG: u64 = 1 << 63;

    fn encode(self) -> u64 {
        ProvisionalId::FLAG | u64::from(self.fingerprint) << 32 | u64::from(self.index)
    }

    fn decode(id: u64) -> Option<ProvisionalId> {
        let bits = id.checked_sub(ProvisionalId::FLAG)?;
        Some(ProvisionalId { fingerprint: (bits >> 32) as u32, index: bits as u32 })
    }
}

impl Sessions {
    /// Creates an empty table for up to `max` sessions. A `max` of 0 is treated as 1.
    ///
    /// When the table is full, opening a session evicts the least recently used session. `max` must be the same on all
    /// replicas. Each session uses about 150 bytes of memory, plus its last response.
    #[must_use]
    pub fn new(max: usize) -> Sessions {
        Sessions { max: max.max(1), all: BTreeMap::new(), by_use: BTreeMap::new(), changed: BTreeMap::new() }
    }

    /// Passes a command to the `apply` closure, unless the command is a duplicate of an earlier command in the same
    /// session. Returns the response to pass to [`Responses::push`](crate::group::Responses::push).
    ///
    /// `apply` receives the client's data without the session header. A command that belongs to no session is always passed
    /// to `apply`, and its response is returned unchanged.
    pub fn apply(&mut self, command: Command<'_>, apply: impl FnOnce(Command<'_>) -> Bytes) -> Bytes {
        let Some((id, number)) = read_head(command.data) else { return apply(command) };
        let index = command.index.0;
        if (id, number) == (0, 0) {
            return self.open(index);
        }
        if let Some(provisional) = ProvisionalId::decode(id)
            && number > 0
            && !self.all.contains_key(&id)
        {
            if self.fingerprint() == Some(provisional.fingerprint) {
                self.clear();
            } else if self.has_passed(index) || self.may_have_dropped(provisional) {
                return expired();
            }
        } else {
            if self.has_passed(index) {
                // A restart replays the entries after the position that the state machine reported as durable. The effect
                // of this command is already stored, and no client waits for the response.
                return expired();
            }
            match self.all.get(&id) {
                Some(last) if last.number < number => {}
                Some(last) if last.number == number => {
                    let response = last.response.clone();
                    self.keep(id, LastCommand { index, number, response: response.clone() });
                    return response;
                }
                // The session was evicted, or its client has already sent a later command.
                _ => return expired(),
            }
        }
        let data = command.data.slice(HEAD_BYTES..);
        let response = done(&apply(Command { data: &data, ..command }));
        self.keep(id, LastCommand { index, number, response: response.clone() });
        response
    }

    fn open(&mut self, index: u64) -> Bytes {
        if !self.has_passed(index) {
            self.keep(index, LastCommand { index, number: 0, response: Bytes::new() });
            return done(&index.to_le_bytes());
        }
        match (self.fingerprint(), u32::try_from(index)) {
            (Some(fingerprint), Ok(index)) => done(&ProvisionalId { fingerprint, index }.encode().to_le_bytes()),
            _ => expired(),
        }
    }

    /// Whether the table reflects a command at this index or at a later index.
    fn has_passed(&self, index: u64) -> bool {
        self.by_use.last_key_value().is_some_and(|(last, _)| index <= *last)
    }

    /// Hashes the most recently used session, which changes whenever the table changes. `None` if the table is empty.
    fn fingerprint(&self) -> Option<u32> {
        let (_, id) = self.by_use.last_key_value()?;
        Some((xxh3_64_with_seed(&self.all.get(id)?.encode(), *id) >> 33) as u32)
    }

    /// Whether a provisional session that is not in the table may have been in it before. If so, its command may be a retry
    /// and must not be applied. When in doubt this returns true, which at worst expires a session early.
    fn may_have_dropped(&self, session: ProvisionalId) -> bool {
        // An eviction leaves a full table in which every session was used after the evicted session was opened.
        let all_are_newer = self.by_use.first_key_value().is_some_and(|(oldest, _)| *oldest > u64::from(session.index));
        let evicted = self.all.len() >= self.max && all_are_newer;
        // If another table issued the provisional ids that are in use, this session dates from before another export.
        let mut in_use = self.all.range(ProvisionalId::FLAG..).filter_map(|(id, _)| ProvisionalId::decode(*id));
        evicted || in_use.next().is_some_and(|other| other.fingerprint != session.fingerprint)
    }

    fn keep(&mut self, id: u64, last: LastCommand) {
        self.by_use.insert(last.index, id);
        let before = self.all.insert(id, last);
        self.changed.entry(id).or_insert(before.is_some());
        if let Some(before) = before {
            self.by_use.remove(&before.index);
        }
        if self.all.len() > self.max {
            self.evict_oldest();
        }
    }

    fn clear(&mut self) {
        while !self.by_use.is_empty() {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let Some((_, id)) = self.by_use.pop_first() else { return };
        self.all.remove(&id);
        let was_stored = *self.changed.entry(id).or_insert(true);
        if !was_stored {
            self.changed.remove(&id);
        }
    }

    /// Encodes the whole table for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let rows = self.all.iter().map(|(id, last)| (id, last.encode()));
        rows.flat_map(|(id, row)| [&id.to_le_bytes()[..], &(row.len() as u64).to_le_bytes(), &row].concat()).collect()
    }

    /// Restores a table from the output of [`encode`](Sessions::encode). Returns `None` if `bytes` is malformed.
    #[must_use]
    pub fn decode(max: usize, mut bytes: &[u8]) -> Option<Sessions> {
        let mut rows = Vec::new();
        while !bytes.is_empty() {
            let (id, rest) = bytes.split_first_chunk()?;
            let (len, rest) = rest.split_first_chunk()?;
            let (row, rest) = rest.split_at_checked(usize::try_from(u64::from_le_bytes(*len)).ok()?)?;
            rows.push((u64::from_le_bytes(*id), row));
            bytes = rest;
        }
        Sessions::from_rows(max, rows)
    }

    /// Returns the rows that changed since the previous call. Each session id appears at most once.
    ///
    /// `(id, Some(row))` means that you must store `row` under `id`. `(id, None)` means that you must delete the row. Write
    /// these changes in the same transaction as the effects of the commands. An in-memory state machine need not call this.
    pub fn take_changes(&mut self) -> Vec<(u64, Option<Vec<u8>>)> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_keys().map(|id| (id, self.all.get(&id).map(LastCommand::encode))).collect()
    }

    /// Restores a table from the rows that [`take_changes`](Sessions::take_changes) produced. Returns `None` if a row is
    /// malformed.
    #[must_use]
    pub fn from_rows<R: AsRef<[u8]>>(max: usize, rows: impl IntoIterator<Item = (u64, R)>) -> Option<Sessions> {
        let mut sessions = Sessions::new(max);
        for (id, row) in rows {
            let last = LastCommand::decode(row.as_ref())?;
            sessions.by_use.insert(last.index, id);
            sessions.all.insert(id, last);
        }
        Some(sessions)
    }
}

impl LastCommand {
    fn encode(&self) -> Vec<u8> {
        [&self.index.to_le_bytes()[..], &self.number.to_le_bytes(), &self.response].concat()
    }

    fn decode(row: &[u8]) -> Option<LastCommand> {
        let (index, rest) = row.split_first_chunk()?;
        let (number, response) = rest.split_first_chunk()?;
        let (index, number) = (u64::from_le_bytes(*index), u64::from_le_bytes(*number));
        Some(LastCommand { index, number, response: Bytes::copy_from_slice(response) })
    }
}

/// Returns the session id and the sequence number of a command, or `None` if the command belongs to no session.
fn read_head(data: &[u8]) -> Option<(u64, u64)> {
    let rest = data.strip_prefix(&MARK)?;
    let (id, rest) = rest.split_first_chunk()?;
    let (number, _) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*id), u64::from_le_bytes(*number)))
}

fn expired() -> Bytes {
    Bytes::from_static(&[EXPIRED])
}

fn done(response: &[u8]) -> Bytes {
    [&[DONE], response].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{LogIndex, Term};

    /// A log, and a state machine that counts.
    struct Log {
        sessions: Sessions,
        index: u64,
        count: u64,
    }

    impl Log {
        fn new(max: usize) -> Log {
            Log { sessions: Sessions::new(max), index: 0, count: 0 }
        }

        fn apply(&mut self, data: &Bytes) -> Bytes {
            self.index += 1;
            let count = &mut self.count;
            self.sessions.apply(Command { index: LogIndex(self.index), term: Term(1), data }, |command| {
                *count += 1;
                [&command.data[..], count.to_string().as_bytes()].concat().into()
            })
        }

        fn open(&mut self) -> Session {
            Session::opened(&self.apply(&Session::open())).expect("it is opened")
        }
    }

    #[test]
    fn a_duplicate_command_gets_the_original_response_and_is_not_applied() {
        let mut log = Log::new(10);
        let mut session = log.open();
        let first = session.command("x");
        let answers = [(); 3].map(|()| Session::response(&log.apply(&first)));
        assert_eq!(answers, [(); 3].map(|()| Ok(Bytes::from_static(b"x1"))));
        assert_eq!(Session::response(&log.apply(&session.command("y"))), Ok(Bytes::from_static(b"y2")));
        assert_eq!(
            Session::response(&log.apply(&first)),
            Err(SessionError::Expired),
            "its client has sent a later command"
        );
        assert_eq!(log.apply(&Bytes::from_static(b"z"))[..], *b"z3", "a command without a session");
        assert_eq!(log.apply(&Bytes::from_static(b""))[..], *b"4");
    }

    #[test]
    fn the_least_recently_used_session_is_evicted_and_its_commands_are_rejected() {
        let mut log = Log::new(2);
        let [mut first, mut second] = [log.open(), log.open()];
        log.apply(&first.command("x"));
        let late = second.command("late");
        let mut third = log.open();
        assert_eq!(Session::response(&log.apply(&late)), Err(SessionError::Expired));
        assert!(Session::response(&log.apply(&first.command("x"))).is_ok());
        assert!(Session::response(&log.apply(&third.command("x"))).is_ok());
        assert_eq!((log.count, log.sessions.by_use.len()), (3, 2));
    }

    /// After a restart, a state machine's storage may contain more than the position that it reported as durable. The
    /// log then replays commands that were already applied. See `StateMachine::durable`.
    #[test]
    fn replay_after_a_restart_changes_nothing() {
        let mut log = Log::new(2);
        let mut commands = Vec::new();
        let mut apply = |log: &mut Log, command: &Bytes| {
            commands.push(command.clone());
            log.apply(command)
        };
        let [mut first, mut second] =
            [(); 2].map(|()| Session::opened(&apply(&mut log, &Session::open())).expect("it is opened"));
        let one = first.command("x");
        let (two, three) = (first.command("y"), second.command("z"));
        // One command is a duplicate, and the third session evicts the second session.
        for command in [&one, &two, &three, &two, &Session::open()] {
            apply(&mut log, command);
        }
        let held = log.sessions.all.clone();
        for durable in 0..commands.len() {
            log.index = durable as u64;
            commands[durable..].iter().for_each(|command| drop(log.apply(command)));
            assert_eq!((log.count, &log.sessions.all), (3, &held), "replay from {durable}");
            assert_eq!(log.sessions.by_use.len(), 2);
        }
        assert_eq!(Session::response(&log.apply(&first.command("a"))), Ok(Bytes::from_static(b"a4")));
    }

    #[test]
    fn the_table_is_restored_from_a_snapshot_or_from_stored_changes() {
        let (mut log, mut disk) = (Log::new(3), BTreeMap::new());
        let mut all: Vec<Session> = (0..5).map(|_| log.open()).collect();
        for round in 0..40 {
            let session = &mut all[round * 7 % 5];
            let command = session.command(round.to_string());
            let response = log.apply(&command);
            for (id, row) in log.sessions.take_changes() {
                match row {
                    Some(row) => drop(disk.insert(id, row)),
                    None => drop(disk.remove(&id)),
                }
            }
            let copies = [
                Sessions::decode(3, &log.sessions.encode()),
                Sessions::from_rows(3, disk.iter().map(|(id, row)| (*id, row))),
            ];
            for copy in copies {
                let mut copy =
                    Log { sessions: copy.expect("the encoding is valid"), index: log.index, count: log.count };
                assert_eq!(copy.sessions.all, log.sessions.all);
                assert_eq!(copy.apply(&command), response);
            }
            if round % 10 == 9 {
                all[round % 5] = log.open();
                log.sessions.take_changes().into_iter().for_each(|(id, row)| match row {
                    Some(row) => drop(disk.insert(id, row)),
                    None => drop(disk.remove(&id)),
                });
            }
        }
        assert!(log.count > 10 && disk.len() == 3);
        assert!(Sessions::decode(3, b"something else").is_none());
    }

    #[test]
    fn pending_changes_stay_bounded_if_they_are_never_taken() {
        let mut log = Log::new(3);
        for _ in 0..3 {
            log.open();
        }
        log.sessions.take_changes();
        for _ in 0..100 {
            let mut session = log.open();
            for _ in 0..10 {
                log.apply(&session.command("x"));
            }
        }
        let changes = log.sessions.take_changes();
        let deleted: Vec<u64> = changes.iter().filter(|(_, row)| row.is_none()).map(|(id, _)| *id).collect();
        assert_eq!((changes.len(), deleted), (6, vec![1, 2, 3]));
    }

    /// Returns a new log whose table comes from an earlier log, in which `opened` sessions started at index `first`.
    fn exported(max: usize, opened: usize, first: u64) -> Log {
        let mut log = Log { index: first - 1, ..Log::new(max) };
        for _ in 0..opened {
            let mut session = log.open();
            log.apply(&session.command("old"));
        }
        Log { index: 2, count: 0, ..log }
    }

    #[test]
    fn sessions_work_with_a_table_from_another_log() {
        // The old table is full or not, and its indexes collide with the new indexes, are passed by them, or are far ahead.
        for (max, opened, first) in [(8, 1, 3), (8, 2, 3), (4, 4, 3), (4, 9, 3), (4, 1, 1_000_000), (4, 9, 1_000_000)] {
            let mut log = exported(max, opened, first);
            let mut disk = BTreeMap::new();
            store(&mut log.sessions, &mut disk);
            let mut all = [(); 4].map(|()| log.open());
            for count in 1..=8 {
                let command = all[count % 4].command("x");
                for _ in 0..2 {
                    let response = Session::response(&log.apply(&command));
                    assert_eq!(response, Ok(format!("x{count}").into()), "{opened} sessions from {first}");
                    store(&mut log.sessions, &mut disk);
                    let loaded = Sessions::from_rows(max, disk.clone()).expect("the rows are valid");
                    assert_eq!(loaded.all, log.sessions.all);
                    log.sessions = loaded;
                }
            }
        }
    }

    fn store(sessions: &mut Sessions, disk: &mut BTreeMap<u64, Vec<u8>>) {
        for (id, row) in sessions.take_changes() {
            match row {
                Some(row) => drop(disk.insert(id, row)),
                None => drop(disk.remove(&id)),
            }
        }
    }

    #[test]
    fn replay_changes_nothing_with_a_table_from_another_log() {
        let (mut log, mut commands, mut sessions) = (exported(2, 3, 1000), Vec::new(), Vec::new());
        // Even steps open a session, and odd steps use the session before it, so that sessions are evicted.
        for step in 0..12 {
            let command = if step % 2 == 0 { Session::open() } else { Session::command(&mut sessions[step / 4], "x") };
            let response = log.apply(&command);
            if step % 2 == 0 {
                sessions.push(Session::opened(&response).expect("it is opened"));
            }
            commands.push(command);
            let expected = (log.count, log.sessions.all.clone());
            for durable in 0..commands.len() {
                log.index = 2 + durable as u64;
                commands[durable..].iter().for_each(|command| drop(log.apply(command)));
                assert_eq!((log.count, log.sessions.all.clone()), expected, "step {step}, replay from {durable}");
            }
        }
        assert!(log.count >= 2);
    }

    #[test]
    fn an_evicted_provisional_session_cannot_repeat_its_command() {
        let mut log = exported(2, 1, 1000);
        let command = log.open().command("x");
        log.apply(&command);
        log.open();
        log.open();
        assert_eq!(Session::response(&log.apply(&command)), Err(SessionError::Expired));
        assert_eq!(log.count, 1);
    }

    #[test]
    fn a_second_export_expires_the_sessions_of_the_first_export() {
        let mut log = exported(10, 1, 1000);
        let old = log.open().command("x");
        log.index = 500;
        log.apply(&old);
        log.index = 2;
        let new = log.open().command("y");
        assert_eq!(Session::response(&log.apply(&new)), Ok(Bytes::from_static(b"y2")));
        assert_eq!(Session::response(&log.apply(&old)), Err(SessionError::Expired));
    }

    /// Version 0.1.1 skips every session command whose index the table has passed, so its log must leave the table as it is.
    #[test]
    fn opening_alone_does_not_change_a_table_from_another_log() {
        let mut log = exported(2, 2, 1000);
        let before = log.sessions.encode();
        log.open();
        assert_eq!(log.sessions.encode(), before);
    }

    #[test]
    fn the_encoding_is_stable() {
        let mut log = Log::new(2);
        let command = Session::opened_after(&log.apply(&Session::open()), 0).expect("it is opened").command("x");
        assert_eq!(log.apply(&command)[..], *b"\0x1");
        let numbers = [1u64, 19, 2, 1].map(u64::to_le_bytes).concat();
        assert_eq!(log.sessions.encode(), [&numbers[..], b"\0x1"].concat());
    }
}
