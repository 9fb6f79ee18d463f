//! Commands that are applied once, however often they are proposed.

use crate::group::Command;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Begins every command of a session, so that others pass by. A random number.
const MARK: [u8; 16] = *b"\x9b\x1e\xd4\x07\x6c\xf3\x58\xa2\x35\xe0\x8d\x49\xb7\x12\xca\x7f";
/// Bytes before a command's own: the mark, the session's id, the command's number.
const HEAD_BYTES: usize = 32;
/// Begins the responses to them.
const DONE: u8 = 0;
const EXPIRED: u8 = 1;

/// A client's side of a session: makes commands that may be proposed again after an unknown outcome
/// ([`ProposeError::Unknown`](crate::mail::ProposeError::Unknown)), and are still applied once. The group's state machine keeps
/// [`Sessions`]. One command follows the other: the next may be made when the last is answered.
///
/// A session ends when its group loses part of its log, because it begins anew from a file (`Node::import_group`) or its
/// members were forced (`GroupHandle::force_membership`). Open another one then: its number may be given again.
#[derive(Debug)]
pub struct Session {
    id: u64,
    number: u64,
}

/// Why a command of a session has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// So many other sessions were used since that the state machine has forgotten this one. The command was not applied
    /// this time, and nobody knows whether it was before. Open another session.
    #[error("the session has expired: others were used since, more than the state machine remembers")]
    Expired,
    /// The state machine keeps no sessions, or passed the command to none.
    #[error("this is no response to a command of a session")]
    NoSession,
}

impl Session {
    /// The command that opens a session. If its outcome is unknown, propose it again: a session that nobody uses does no
    /// harm.
    #[must_use]
    pub fn open() -> Bytes {
        head(0, 0).into()
    }

    /// The session that was opened, from the response to [`open`](Session::open).
    ///
    /// # Errors
    /// This is no such response.
    pub fn opened(response: &Bytes) -> Result<Session, SessionError> {
        let response = Session::response(response)?;
        let id = response[..].try_into().map_err(|_| SessionError::NoSession)?;
        Ok(Session { id: u64::from_le_bytes(id), number: 0 })
    }

    /// The next command. Propose it, on whichever node leads, until it is answered.
    #[must_use]
    pub fn command(&mut self, data: impl AsRef<[u8]>) -> Bytes {
        self.number += 1;
        let mut command = head(self.id, self.number);
        command.extend_from_slice(data.as_ref());
        command.into()
    }

    /// What the state machine answered to a command of a session, the first time.
    ///
    /// # Errors
    /// The session has expired, or the response comes from elsewhere.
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

/// The sessions of a group, kept by its state machine: the last command of each, and the response to it. Pass every command
/// through [`apply`](Sessions::apply); those of no session are simply applied.
///
/// They are part of the machine's state. One in memory has [`encode`](Sessions::encode) in its snapshots. One with a disk of
/// its own writes the [changes](Sessions::take_changes) in the transaction that applies the commands.
#[derive(Clone, Debug)]
pub struct Sessions {
    max: usize,
    all: BTreeMap<u64, Last>,
    /// Sessions by the index of the last command, so that the one unused for longest goes first on every node.
    by_use: BTreeMap<u64, u64>,
    changed: Vec<u64>,
}

/// The last command of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Last {
    index: u64,
    number: u64,
    response: Bytes,
}

impl Sessions {
    /// Remembers up to `max` sessions, at least one. It must be the same on all nodes. Each takes some 100 bytes and its last
    /// response.
    #[must_use]
    pub fn new(max: usize) -> Sessions {
        Sessions { max: max.max(1), all: BTreeMap::new(), by_use: BTreeMap::new(), changed: Vec::new() }
    }

    /// Applies a command, unless it was before. Returns the response for [`Responses::push`](crate::group::Responses::push).
    pub fn apply(&mut self, command: Command<'_>, apply: impl FnOnce(Command<'_>) -> Bytes) -> Bytes {
        let Some((id, number)) = read_head(command.data) else { return apply(command) };
        let index = command.index.0;
        if self.by_use.last_key_value().is_some_and(|(last, _)| index <= *last) {
            // A restart applies it again, because it was above what the machine said to hold durably. Its effect is there, so
            // are later ones, and nobody waits for the response.
            return Bytes::from_static(&[EXPIRED]);
        }
        if (id, number) == (0, 0) {
            self.keep(index, Last { index, number: 0, response: Bytes::new() });
            return done(&index.to_le_bytes());
        }
        let response = match self.all.get(&id) {
            Some(last) if last.number == number => last.response.clone(),
            Some(last) if last.number < number => {
                let data = command.data.slice(HEAD_BYTES..);
                done(&apply(Command { data: &data, ..command }))
            }
            // Forgotten, or answered before the client made its next command.
            _ => return Bytes::from_static(&[EXPIRED]),
        };
        self.keep(id, Last { index, number, response: response.clone() });
        response
    }

    fn keep(&mut self, id: u64, last: Last) {
        self.by_use.insert(last.index, id);
        if let Some(before) = self.all.insert(id, last) {
            self.by_use.remove(&before.index);
        }
        self.changed.push(id);
        if self.all.len() > self.max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.all.remove(&oldest);
            self.changed.push(oldest);
        }
    }

    /// All sessions, for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let rows = self.all.iter().map(|(id, last)| (id, last.encode()));
        rows.flat_map(|(id, row)| [&id.to_le_bytes()[..], &(row.len() as u64).to_le_bytes(), &row].concat()).collect()
    }

    /// Reads what [`encode`](Sessions::encode) wrote; `None` if it did not.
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

    /// The sessions that changed since the last call, each once: its id, and what to store under that, or `None` if it is to
    /// be deleted. Write them together with what the commands changed.
    pub fn take_changes(&mut self) -> Vec<(u64, Option<Vec<u8>>)> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        changed.into_iter().map(|id| (id, self.all.get(&id).map(Last::encode))).collect()
    }

    /// The sessions whose [changes](Sessions::take_changes) were stored; `None` if a row is none of them.
    #[must_use]
    pub fn from_rows<R: AsRef<[u8]>>(max: usize, rows: impl IntoIterator<Item = (u64, R)>) -> Option<Sessions> {
        let mut sessions = Sessions::new(max);
        for (id, row) in rows {
            let last = Last::decode(row.as_ref())?;
            sessions.by_use.insert(last.index, id);
            sessions.all.insert(id, last);
        }
        Some(sessions)
    }
}

impl Last {
    fn encode(&self) -> Vec<u8> {
        [&self.index.to_le_bytes()[..], &self.number.to_le_bytes(), &self.response].concat()
    }

    fn decode(row: &[u8]) -> Option<Last> {
        let (index, rest) = row.split_first_chunk()?;
        let (number, response) = rest.split_first_chunk()?;
        let (index, number) = (u64::from_le_bytes(*index), u64::from_le_bytes(*number));
        Some(Last { index, number, response: Bytes::copy_from_slice(response) })
    }
}

/// The id and the number of a session's command; `None`: it belongs to none.
fn read_head(data: &[u8]) -> Option<(u64, u64)> {
    let rest = data.strip_prefix(&MARK)?;
    let (id, rest) = rest.split_first_chunk()?;
    let (number, _) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*id), u64::from_le_bytes(*number)))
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
    fn a_command_that_comes_again_is_answered_as_before_and_not_applied() {
        let mut log = Log::new(10);
        let mut session = log.open();
        let first = session.command("x");
        let answers = [(); 3].map(|()| Session::response(&log.apply(&first)));
        assert_eq!(answers, [(); 3].map(|()| Ok(Bytes::from_static(b"x1"))));
        assert_eq!(Session::response(&log.apply(&session.command("y"))), Ok(Bytes::from_static(b"y2")));
        assert_eq!(Session::response(&log.apply(&first)), Err(SessionError::Expired), "its client has gone on");
        assert_eq!(log.apply(&Bytes::from_static(b"z"))[..], *b"z3", "of no session");
        assert_eq!(log.apply(&Bytes::from_static(b""))[..], *b"4");
    }

    #[test]
    fn the_session_that_was_unused_for_longest_is_forgotten_and_applies_nothing_more() {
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

    /// A state machine with a disk of its own says what it has made durable, and its disk may have more after a restart. The
    /// log gives it that once more: see `StateMachine::durable`.
    #[test]
    fn what_a_restart_applies_again_changes_nothing() {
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
        // One comes twice, and the third session takes the place of the second.
        for command in [&one, &two, &three, &two, &Session::open()] {
            apply(&mut log, command);
        }
        let held = log.sessions.all.clone();
        for durable in 0..commands.len() {
            log.index = durable as u64;
            commands[durable..].iter().for_each(|command| drop(log.apply(command)));
            assert_eq!((log.count, &log.sessions.all), (3, &held), "again from {durable}");
            assert_eq!(log.sessions.by_use.len(), 2);
        }
        assert_eq!(Session::response(&log.apply(&first.command("a"))), Ok(Bytes::from_static(b"a4")));
    }

    #[test]
    fn sessions_survive_a_snapshot_and_a_disk_that_gets_the_changes_alone() {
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
                let mut copy = Log { sessions: copy.expect("it was written so"), index: log.index, count: log.count };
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
}
