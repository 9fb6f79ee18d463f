//! Sends arbitrary messages to one Raftyard member. The member must keep working, never regress, and never vote twice in a
//! term.

use super::checks::Checks;
use super::seeds;
use super::world::id;
use crate::configuration::{Configuration, Stamp, Term};
use crate::member::MemberId;
use crate::protocol::{Durable, Protocol, Settings, StoreId};
use crate::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use bytes::Bytes;
use raftyard_testkit::Rng;
use std::num::NonZeroU64;
use std::time::Duration;

const MESSAGES: usize = 500;

struct Fuzzer(Rng);

impl Fuzzer {
    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.0.index(from.len())].clone()
    }

    /// Returns a number that is usually close to `near`, and occasionally extreme.
    fn number(&mut self, near: i32) -> i32 {
        let offset = self.pick(&[-1, 0, 0, 0, 1, 1, 2]);
        let absurd = self.pick(&[i32::MIN, -1, 0, i32::MAX, Term::MAX.get(), Term::MAX.get() + 1]);
        if self.0.one_in(20) { absurd } else { near.saturating_add(offset) }
    }

    fn name(&mut self) -> String {
        self.pick(&["2", "2", "3", "3", "1", "4", "", "\u{1F4A5}"]).to_owned()
    }

    fn member(&mut self) -> MemberId {
        id(self.pick(&[2, 3]))
    }

    fn store(&mut self) -> u64 {
        self.pick(&[0, 0, 0, 0, 0, 7])
    }

    fn flag(&mut self) -> bool {
        self.pick(&[true, false])
    }

    fn answer(&mut self, near: i32) -> HBeatReturn {
        let (term, success, store, remembered) = (self.number(near), self.flag(), self.store(), self.store());
        HBeatReturn { term, success, store, remembered, hears_leader: self.flag() }
    }

    fn send_message(&mut self, protocol: &mut Protocol, now: Duration, checks: &mut Checks) {
        let Stamp { term, version } = protocol.durable().configuration.stamp;
        let near = protocol.durable().term.get();
        let from = self.member();
        match self.0.below(6) {
            0 => {
                let (term, leader_id, version) = (self.number(near), self.name(), self.number(version.get()));
                let config = Bytes::from_static(self.pick(&[&b""[..], b"x: 1\n", &[0xff; 2000]]));
                let _ =
                    protocol.handle_heartbeat(now, &HBeat { term, leader_id, version, config, store: self.store() });
            }
            1 => {
                let request = ReqVote {
                    term: self.number(near),
                    candidate_id: self.name(),
                    last_term: self.number(term.get()),
                    last_version: self.number(version.get()),
                    timestamp: self.0.next_u64() as i64,
                    store: self.store(),
                    ..ReqVote::default()
                };
                if protocol.handle_vote(now, &request).vote_granted {
                    checks.voted(&id(1), request.term, &request.candidate_id.parse().expect("a member"));
                }
            }
            2 => protocol.handle_probe_answer(now, &from, &self.answer(near)),
            3 => {
                let sent = Stamp { term: protocol.durable().term, version };
                protocol.handle_heartbeat_answer(now, &from, sent, &self.answer(near));
            }
            4 => {
                let answer = ReqVoteReturn { term: self.number(near), vote_granted: self.flag(), store: self.store() };
                protocol.handle_vote_answer(now, &from, protocol.durable().term, &answer);
            }
            _ => {
                let (publication, bytes) = checks.next_publication();
                protocol.handle_publish(now, publication, None, bytes);
            }
        }
    }
}

/// Checks that the member recovers from any state that it reached. The honest members elect new leaders until it accepts a
/// leader's publication.
fn follows_an_honest_leader(protocol: &mut Protocol, mut now: Duration, seed: u64) {
    let mut term = protocol.durable().term;
    // Use the directory id that the member recorded, because it rejects any other id by design.
    let store = protocol.durable().stores.get(&id(2)).map_or(0, |store| store.to_wire());
    for round in 0..100 {
        now += Duration::from_millis(150);
        let version = if round < 50 { 1 } else { 2 };
        let config = Bytes::from_static(if round < 50 { b"honest: 1\n" } else { b"honest: 2\n" });
        let beat = HBeat { term: term.get(), leader_id: "2".to_owned(), version, config, store };
        let answer = protocol.handle_heartbeat(now, &beat);
        if let Ok(HBeatReturn { success: false, .. }) = answer {
            term = protocol.durable().term.next().expect("there are terms left");
        }
        protocol.handle_time(now);
    }
    let Configuration { stamp, bytes } = &protocol.durable().configuration;
    assert!(bytes == "honest: 2\n", "seed {seed}: stayed at {stamp}, and the leader is in term {term}");
}

#[test]
fn member_never_regresses_and_recovers_after_arbitrary_messages() {
    let mut led = 0;
    for seed in seeds() {
        let mut fuzzer = Fuzzer(Rng::new(seed));
        let settings = Settings {
            id: id(1),
            url: "one:1".to_owned(),
            others: [id(2), id(3)].into(),
            heartbeat_interval: Duration::from_millis(150),
            election_timeout_min: Duration::from_millis(1500),
            election_timeout_max: Duration::from_millis(3000),
            publish_timeout: Duration::from_secs(5),
            configuration_bytes_max: 1000,
            publishes_max: 4,
        };
        let mut checks = Checks::default();
        let mut now = Duration::ZERO;
        let mut protocol = Protocol::new(settings, Durable::fresh(StoreId(NonZeroU64::MIN)), seed, now);
        let mut last = (Term::default(), Stamp::default());
        for _ in 0..MESSAGES {
            now += fuzzer.0.micros(0, 300_000);
            fuzzer.send_message(&mut protocol, now, &mut checks);
            protocol.handle_time(now);
            let next = (protocol.durable().term, protocol.durable().configuration.stamp);
            assert!(next.0 >= last.0 && next.1 >= last.1, "seed {seed}: from {last:?} to {next:?}");
            assert!(!protocol.durable().configuration.bytes.is_empty(), "seed {seed}");
            led += u64::from(protocol.leader() == Some(&id(1)));
            last = next;
        }
        follows_an_honest_leader(&mut protocol, now, seed);
    }
    assert!(led > 0, "it even led at times");
}
