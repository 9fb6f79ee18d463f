//! A client that writes through a session, and proposes each command again until it has a response.
//!
//! It also repeats commands that succeeded. Every attempt must get the same response, and the final check of the group verifies
//! that the command was applied exactly once.

use super::{Caller, Polled, poll};
use crate::machine::state::SESSIONS_MAX;
use crate::machine::{command, operation};
use crate::world::World;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::GroupId;
use raftyard_runtime::request::{Applied, ProposeError, Request};
use raftyard_runtime::session::{Session, SessionError};
use raftyard_testkit::Rng;
use std::time::Duration;

/// The operation numbers and the key of this client are used by no other.
const FIRST_OPERATION: u64 = 1 << 42;
const KEY: u64 = 98;
/// The client writes to the first group, which exists in every world.
const GROUP: GroupId = GroupId(1);

#[derive(Default)]
pub(super) struct SessionClient {
    session: Option<Session>,
    /// The latest command of the session.
    current: Option<SessionCommand>,
    attempt: Option<(Purpose, oneshot::Receiver<Result<Applied, ProposeError>>)>,
    operations: u64,
    /// Sessions that were requested since the current one.
    later_opens: usize,
    /// Requests for sessions without a known outcome. Each may still be applied at any time.
    unknown_opens: usize,
}

struct SessionCommand {
    operation: u64,
    data: Bytes,
    attempts: u32,
    acknowledged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Open,
    /// Opens a session that is never used, so that the client's own session may expire.
    Displace,
    Command,
}

impl Caller for SessionClient {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        let pause = rng.micros(2_000, 80_000);
        // The client sometimes stops waiting, so that two attempts are in flight together.
        if self.attempt.is_some() && !rng.chance(20) {
            return pause;
        }
        let Some((node, _)) = world.leader(GROUP) else { return pause };
        let (purpose, data) = self.next_request(rng);
        if purpose != Purpose::Command {
            self.unknown_opens += 1;
        }
        let (reply, receiver) = oneshot::channel();
        world.request(node, Request::Propose { group: GROUP, data, reply });
        self.attempt = Some((purpose, receiver));
        pause
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let Some(&(purpose, ref receiver)) = self.attempt.as_ref() else { return Ok(()) };
        let result = match poll(receiver) {
            Polled::Pending => return Ok(()),
            Polled::Ready(result) => result.ok(),
            Polled::Dropped => None,
        };
        self.attempt = None;
        let Some(applied) = result else { return Ok(()) };
        if purpose == Purpose::Command {
            return self.check_response(world, &applied);
        }
        let opened = Session::opened_after(&applied.response, self.operations << 32);
        let opened = opened.map_err(|error| format!("no session was opened: {error}"))?;
        self.unknown_opens -= 1;
        self.later_opens += 1;
        if purpose == Purpose::Open {
            (self.session, self.later_opens) = (Some(opened), 0);
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.attempt.as_ref().map(|_| "a command of a session".to_owned())
    }
}

impl SessionClient {
    fn next_request(&mut self, rng: &mut Rng) -> (Purpose, Bytes) {
        let Some(session) = &mut self.session else { return (Purpose::Open, Session::open()) };
        if rng.chance(12) {
            return (Purpose::Displace, Session::open());
        }
        self.current.take_if(|current| current.acknowledged && rng.chance(70));
        let current = self.current.get_or_insert_with(|| {
            self.operations += 1;
            let operation = FIRST_OPERATION + self.operations;
            let data = session.command(command(operation, KEY, 0));
            SessionCommand { operation, data, attempts: 0, acknowledged: false }
        });
        current.attempts += 1;
        (Purpose::Command, current.data.clone())
    }

    fn check_response(&mut self, world: &mut World, applied: &Applied) -> Result<(), String> {
        let current = self.current.as_mut().expect("the attempt belongs to a command");
        match Session::response(&applied.response) {
            Ok(response) if response.len() == 8 && operation(&response) == current.operation => {
                world.coverage.record(if current.attempts > 1 {
                    "session command repeated"
                } else {
                    "session command"
                });
                current.acknowledged = true;
                world.checks.expect_applied(GROUP, current.operation, applied.index);
            }
            Err(SessionError::Expired) if self.later_opens + self.unknown_opens >= SESSIONS_MAX => {
                world.coverage.record("client session expired");
                (self.session, self.current) = (None, None);
            }
            other => return Err(format!("operation {} of a session got {other:?}", current.operation)),
        }
        Ok(())
    }
}
