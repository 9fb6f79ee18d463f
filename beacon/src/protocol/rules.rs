//! One test for each rule that the Go package violates (see the table in docs/beacon.md). Behaviour that depends on timing or
//! rare schedules is tested in `simulation`.

use super::{
    Durable, Guarded, HeartbeatError, MemberProblem, NotPublished, Output, Protocol, PublishId, Rejection, Role,
    Settings, Store, StoreId,
};
use crate::config::BeaconConfig;
use crate::configuration::{Configuration, Stamp, Term, Version};
use crate::member::MemberId;
use crate::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use bytes::Bytes;
use std::num::NonZeroU64;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// A time by which every election timeout has expired.
const LATE: Duration = Duration::from_secs(10);

fn id(text: &str) -> MemberId {
    text.parse().expect("an id")
}

fn stamp(term: i32, version: i32) -> Stamp {
    Stamp::new(term, version).expect("a stamp")
}

fn settings(others: &[&str]) -> Settings {
    Settings {
        id: id("1"),
        url: "one:1".to_owned(),
        others: others.iter().map(|other| id(other)).collect(),
        heartbeat_interval: Duration::from_millis(150),
        election_timeout_min: Duration::from_millis(1500),
        election_timeout_max: Duration::from_millis(3000),
        publish_timeout: 5 * SECOND,
        configuration_bytes_max: 100,
        publishes_max: 2,
    }
}

/// An admitted member of a cluster of three, in term 5, with a configuration of term 4 and version 7.
fn member() -> Protocol {
    member_of(&["2", "3"])
}

fn member_of(others: &[&str]) -> Protocol {
    let configuration = Configuration { stamp: stamp(4, 7), bytes: Bytes::from_static(b"old") };
    let fresh = Durable::fresh(StoreId(NonZeroU64::MIN));
    let durable = Durable { admitted: true, term: Term::new(5).expect("a term"), configuration, ..fresh };
    Protocol::new(settings(others), durable, 1, Duration::ZERO)
}

/// The same member after it has won the election for term 6.
fn leader() -> Protocol {
    let mut leader = member();
    leader.handle_time(LATE);
    for other in ["2", "3"] {
        leader.handle_probe_answer(LATE, &id(other), &HBeatReturn { term: 5, ..HBeatReturn::default() });
    }
    let granted = ReqVoteReturn { term: 6, vote_granted: true, store: 0 };
    leader.handle_vote_answer(LATE, &id("2"), Term::new(6).expect("a term"), &granted);
    assert_eq!(leader.role(), Role::Leader);
    leader
}

fn vote(candidate: &str, term: i32) -> ReqVote {
    let candidate_id = candidate.to_owned();
    ReqVote { term, candidate_id, last_term: 4, last_version: 7, timestamp: 1, ..ReqVote::default() }
}

fn heartbeat(leader: &str, term: i32, version: i32, config: &'static [u8]) -> HBeat {
    HBeat { term, leader_id: leader.to_owned(), version, config: Bytes::from_static(config), store: 0 }
}

fn heartbeats(outputs: Vec<Output>) -> Vec<HBeat> {
    outputs
        .into_iter()
        .filter_map(|output| if let Output::Heartbeat(_, beat) = output { Some(beat) } else { None })
        .collect()
}

#[test]
fn vote_is_not_granted_if_it_cannot_be_persisted() {
    struct Full;
    impl Store for Full {
        type Error = ();
        fn save(&mut self, _: &Durable) -> Result<(), ()> {
            Err(())
        }
    }
    let mut member = Guarded::new(member(), Full);
    member.turn(|protocol| protocol.handle_vote(SECOND, &vote("2", 6))).expect_err("the vote was not persisted");
}

#[test]
fn member_votes_for_one_candidate_per_term_regardless_of_timestamps() {
    let mut member = member();
    let mut is_granted = |request: ReqVote| member.handle_vote(SECOND, &request).vote_granted;
    assert!(is_granted(vote("2", 6)));
    assert!(!is_granted(ReqVote { timestamp: i64::MIN, ..vote("3", 6) }), "an earlier time stamp wins nothing");
    assert!(is_granted(vote("2", 6)), "its answer may have been lost");
    assert!(!is_granted(vote("3", 5)), "that term is over");
    assert!(is_granted(vote("3", 7)));
}

#[test]
fn election_starts_with_a_probe_and_needs_a_majority_of_all_members() {
    let mut member = member_of(&["2", "3", "4", "5"]);
    member.handle_time(LATE);
    let probes = heartbeats(member.take_outputs());
    assert!(probes.len() == 4 && probes.iter().all(|request| request.term == -1 && !request.config.is_empty()));
    let answer = HBeatReturn { term: 8, ..HBeatReturn::default() };
    member.handle_probe_answer(LATE, &id("2"), &answer);
    member.handle_probe_answer(LATE, &id("3"), &HBeatReturn { hears_leader: true, ..answer });
    assert!(member.take_outputs().is_empty(), "only two of five consent, because member 3 has a leader");
    member.handle_probe_answer(LATE, &id("4"), &answer);
    let requests = member.take_outputs();
    assert_eq!(requests.len(), 4);
    let Output::Vote(_, request) = &requests[0] else { panic!("{requests:?}") };
    assert_eq!((request.term, request.last_term, request.last_version), (9, 4, 7), "above every reported term");
    assert_eq!(request.timestamp, i64::MAX, "so that no member of the other make gives a second vote for it");
    let granted = ReqVoteReturn { term: 9, vote_granted: true, store: 0 };
    let asked = Term::new(9).expect("a term");
    for late in ["2", "3", "4"] {
        let granted = ReqVoteReturn { term: 8, ..granted };
        member.handle_vote_answer(LATE, &id(late), Term::new(8).expect("a term"), &granted);
    }
    assert_eq!(member.role(), Role::Candidate, "votes of an earlier election don't count");
    for again in 0..3 {
        member.handle_vote_answer(LATE, &id("2"), asked, &granted);
        assert_eq!(member.role(), Role::Candidate, "one vote counts once ({again})");
    }
    member.handle_vote_answer(LATE, &id("3"), asked, &granted);
    assert_eq!(member.role(), Role::Leader);
}

#[test]
fn probe_returns_the_term_and_changes_nothing() {
    let mut member = member();
    let _ = member.take_unsaved();
    for request in [heartbeat("2", -1, 0, b"x"), heartbeat("", -1, 0, b""), heartbeat("nobody", i32::MIN, -9, b"")] {
        let answer = member.handle_heartbeat(LATE, &request).expect("a response");
        assert_eq!((answer.success, answer.term, answer.hears_leader), (false, 5, false));
    }
    assert!(!member.take_unsaved() && member.leader().is_none());
    member.handle_heartbeat(LATE, &heartbeat("2", 5, 0, b"x")).expect("its leader");
    let answer = member.handle_heartbeat(LATE + SECOND, &heartbeat("3", -1, 0, b"")).expect("a response");
    assert!(answer.hears_leader, "an election would disturb");
}

#[test]
fn heartbeat_rejection_never_carries_a_lower_term() {
    let mut member = member();
    let answer = member.handle_heartbeat(SECOND, &heartbeat("2", 4, 9, b"x")).expect("a response");
    assert_eq!((answer.success, answer.term), (false, 5), "its term is over");
    assert!(member.handle_heartbeat(SECOND, &heartbeat("2", 6, 0, b"x")).expect("a response").success);
    let second = member.handle_heartbeat(SECOND, &heartbeat("3", 6, 9, b"y")).expect("a response");
    assert_eq!((second.success, second.term), (false, 6), "a second leader of a term has to take the next one");
    assert_eq!(member.leader(), Some(&id("2")));
    assert_eq!(member.durable().configuration.bytes, "x");
}

#[test]
fn a_candidate_with_an_older_configuration_gets_no_vote() {
    for (last_term, last_version, granted) in [(3, 99, false), (4, 6, false), (4, 7, true), (5, 0, true)] {
        let request = ReqVote { last_term, last_version, ..vote("2", 6) };
        assert_eq!(member().handle_vote(SECOND, &request).vote_granted, granted, "{last_term} {last_version}");
    }
}

#[test]
fn only_a_newer_non_empty_configuration_is_accepted() {
    let mut member = member();
    for (beat, bytes) in [
        (heartbeat("2", 5, 0, b""), "old"),
        (heartbeat("2", 5, 0, b"new"), "new"),
        (heartbeat("2", 5, 3, b"\xff: no YAML [").clone(), "\u{0}"),
        (heartbeat("2", 5, 1, b"late"), "\u{0}"),
        (heartbeat("2", 5, 3, b"other"), "\u{0}"),
    ] {
        assert!(member.handle_heartbeat(SECOND, &beat).expect("a response").success);
        let expected = if bytes == "\u{0}" { &b"\xff: no YAML ["[..] } else { bytes.as_bytes() };
        assert_eq!(member.durable().configuration.bytes, expected, "after {beat:?}");
    }
}

#[test]
fn new_leader_restamps_its_configuration_before_its_first_heartbeat() {
    let mut leader = leader();
    assert_eq!(leader.durable().configuration.stamp, stamp(6, 7), "the version is kept");
    assert!(leader.take_unsaved(), "it is kept before the outputs leave");
    let beats = heartbeats(leader.take_outputs());
    let first = beats.iter().find(|beat| beat.term >= 0).expect("a heartbeat");
    assert_eq!((first.term, first.version, &first.config[..]), (6, 7, &b"old"[..]));
}

#[test]
fn member_without_a_configuration_uses_the_empty_map() {
    let fresh = Durable::fresh(StoreId(NonZeroU64::MIN));
    let mut alone = Protocol::new(settings(&[]), fresh, 1, Duration::ZERO);
    alone.handle_time(LATE);
    assert_eq!(alone.role(), Role::Leader, "a single member elects itself");
    assert_eq!(alone.durable().configuration.bytes, "{}\n");
}

#[test]
fn publication_is_confirmed_by_a_majority_or_reported_as_unknown() {
    let mut leader = leader();
    let _ = leader.take_outputs();
    let published = |leader: &mut Protocol| {
        let outputs = leader.take_outputs().into_iter();
        outputs
            .filter_map(|output| if let Output::Published(id, result) = output { Some((id.0, result)) } else { None })
            .collect::<Vec<_>>()
    };
    let taken = HBeatReturn { term: 6, success: true, ..HBeatReturn::default() };
    for number in 1..=4 {
        leader.handle_publish(LATE, PublishId(number), None, Bytes::from_static(b"new"));
    }
    assert_eq!(published(&mut leader), [(4, Err(NotPublished::Overloaded))], "one at a time, and two may wait");
    leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, 7), &taken);
    assert_eq!(published(&mut leader), [], "that was the one before");
    leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, 8), &taken);
    assert_eq!(published(&mut leader), [(1, Ok(stamp(6, 8)))]);
    leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, 9), &HBeatReturn { term: 7, ..HBeatReturn::default() });
    let elsewhere = Err(NotPublished::NotLeader(None));
    assert_eq!(published(&mut leader), [(2, Err(NotPublished::Unknown(stamp(6, 9)))), (3, elsewhere.clone())]);
    leader.handle_publish(LATE, PublishId(5), None, Bytes::from_static(b"new"));
    leader.handle_publish(LATE, PublishId(6), None, Bytes::new());
    leader.handle_publish(LATE, PublishId(7), None, Bytes::from_static(&[0; 101]));
    let too_large = Err(NotPublished::TooLarge { bytes: 101, max: 100 });
    assert_eq!(published(&mut leader), [(5, elsewhere), (6, Err(NotPublished::Empty)), (7, too_large)]);
}

#[test]
fn unknown_senders_and_invalid_numbers_change_nothing() {
    let mut member = member();
    let _ = member.take_unsaved();
    let too_high = i32::MAX - (1 << 20) + 1;
    for (request, rejection) in [
        (vote("4", 9), Rejection::NotMember),
        (vote("", 9), Rejection::Malformed),
        (vote("1", 9), Rejection::OwnId),
        (vote("2", too_high), Rejection::NumberTooHigh),
        (vote("2", i32::MAX), Rejection::NumberTooHigh),
        (vote("2", -1), Rejection::Malformed),
        (ReqVote { last_term: -1, ..vote("2", 9) }, Rejection::Malformed),
        (ReqVote { last_version: i32::MAX, ..vote("2", 9) }, Rejection::NumberTooHigh),
    ] {
        let answer = member.handle_vote(SECOND, &request);
        assert_eq!((answer.vote_granted, answer.term), (false, 5), "{request:?}");
        let reported = member.take_outputs();
        assert!(matches!(&reported[..], [Output::Refused(why, _)] if *why == rejection), "{request:?}: {reported:?}");
    }
    let error = |beat: HBeat, member: &mut Protocol| member.handle_heartbeat(SECOND, &beat).expect_err("refused");
    assert_eq!(error(heartbeat("4", 9, 0, b"x"), &mut member), HeartbeatError::NotMember("4".to_owned()));
    assert_eq!(error(heartbeat("", 9, 0, b"x"), &mut member), HeartbeatError::NoLeader);
    assert_eq!(error(heartbeat("1", 9, 0, b"x"), &mut member), HeartbeatError::OwnId("1".to_owned()));
    let number = |term, version| HeartbeatError::Number { term, version };
    assert_eq!(error(heartbeat("2", too_high, 0, b"x"), &mut member), number(too_high, 0));
    assert_eq!(error(heartbeat("2", 9, -1, b"x"), &mut member), number(9, -1));
    let (bytes, max) = (BeaconConfig::CONFIGURATION_BYTES_MAX + 1, BeaconConfig::CONFIGURATION_BYTES_MAX);
    let too_large = HBeat { config: vec![b'x'; bytes].into(), ..heartbeat("2", 9, 0, b"") };
    assert_eq!(error(too_large, &mut member), HeartbeatError::TooLarge { bytes, max });
    let absurd = HBeatReturn { term: i32::MAX, ..HBeatReturn::default() };
    member.handle_heartbeat_answer(SECOND, &id("2"), stamp(5, 0), &absurd);
    member.handle_probe_answer(SECOND, &id("2"), &absurd);
    let granted = ReqVoteReturn { term: i32::MAX, vote_granted: true, store: 0 };
    member.handle_vote_answer(SECOND, &id("2"), Term::new(5).expect("a term"), &granted);
    assert!(!member.take_unsaved(), "nothing changed");
    assert_eq!((member.durable().term.get(), member.role()), (5, Role::Follower));
}

#[test]
fn leader_steps_down_for_a_higher_term_but_not_for_a_rejection() {
    let mut leader = leader();
    let refused = |term| HBeatReturn { term, ..HBeatReturn::default() };
    for term in [6, 3, 0] {
        leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, 7), &refused(term));
    }
    assert_eq!(leader.refusals()[&Rejection::HeartbeatRejected], 3, "counted");
    let rival = leader.handle_heartbeat(LATE, &heartbeat("2", 6, 99, b"x")).expect("a response");
    assert_eq!((rival.success, rival.term), (false, 6));
    assert_eq!((leader.role(), leader.durable().term.get()), (Role::Leader, 6));
    leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, 7), &refused(7));
    assert_eq!((leader.role(), leader.durable().term.get()), (Role::Follower, 7));
}

#[test]
fn leader_steps_down_without_responses_from_a_majority() {
    let mut leader = leader();
    let silence = Duration::from_millis(1500);
    let taken = HBeatReturn { term: 6, success: true, ..HBeatReturn::default() };
    leader.handle_heartbeat_answer(LATE + SECOND, &id("2"), stamp(6, 7), &taken);
    leader.handle_time(LATE + silence);
    assert_eq!(leader.role(), Role::Leader, "one of two others is enough");
    leader.handle_time(LATE + SECOND + silence);
    assert_eq!((leader.role(), leader.leader()), (Role::Follower, None));
}

#[test]
fn member_that_lost_its_directory_is_notified_and_neither_votes_nor_leads() {
    let fresh = Durable::fresh(StoreId(NonZeroU64::new(9).expect("not zero")));
    let mut forgetful = Protocol::new(settings(&["2", "3"]), fresh, 1, Duration::ZERO);
    let waiting = |others: &[&str]| Some(MemberProblem::Waiting(others.iter().map(|other| id(other)).collect()));
    assert_eq!(forgetful.trouble(), waiting(&["2", "3"]));
    let known = |store, remembered| HBeatReturn { store, remembered, ..HBeatReturn::default() };
    forgetful.handle_probe_answer(SECOND, &id("2"), &known(2, 9));
    assert_eq!(forgetful.trouble(), waiting(&["3"]), "one answer is not enough");
    forgetful.handle_probe_answer(SECOND, &id("3"), &known(3, 0));
    assert_eq!(forgetful.trouble(), waiting(&["3"]), "it doesn't list this member");
    forgetful.handle_probe_answer(SECOND, &id("3"), &known(3, 8));
    assert_eq!(forgetful.trouble(), Some(MemberProblem::Forgetful { by: id("3") }));
    assert!(!forgetful.handle_vote(SECOND, &vote("2", 6)).vote_granted);
    forgetful.handle_time(LATE);
    assert_eq!(forgetful.role(), Role::Follower);
    // The other members neither grant its requests nor count its acknowledgements.
    let mut other = leader();
    let _ = other.take_outputs();
    other.handle_heartbeat(LATE, &HBeat { store: 8, ..heartbeat("3", -1, 0, b"") }).expect("a response");
    let asked = other.handle_heartbeat(LATE, &HBeat { store: 9, ..heartbeat("3", -1, 0, b"") }).expect("a response");
    assert_eq!(asked.remembered, 8);
    assert!(!other.handle_vote(LATE, &ReqVote { store: 9, last_term: 9, ..vote("3", 9) }).vote_granted);
    assert_eq!(other.durable().term.get(), 6);
    other.handle_publish(LATE, PublishId(1), None, Bytes::from_static(b"new"));
    let taken = HBeatReturn { term: 6, success: true, store: 9, ..HBeatReturn::default() };
    other.handle_heartbeat_answer(LATE, &id("3"), stamp(6, 8), &taken);
    assert!(!other.take_outputs().iter().any(|output| matches!(output, Output::Published(..))), "it may forget again");
}

#[test]
fn conditional_publication_requires_the_current_stamp() {
    let mut leader = leader();
    let _ = leader.take_outputs();
    let replace = |leader: &mut Protocol, number, replaces| {
        leader.handle_publish(LATE, PublishId(number), Some(replaces), Bytes::from(format!("{number}")));
    };
    replace(&mut leader, 1, stamp(4, 7));
    replace(&mut leader, 2, stamp(6, 7));
    // Both queued publications expect the same stamp, so only the first can succeed.
    replace(&mut leader, 3, stamp(6, 8));
    replace(&mut leader, 4, stamp(6, 8));
    let taken = HBeatReturn { term: 6, success: true, ..HBeatReturn::default() };
    for version in [8, 9] {
        leader.handle_heartbeat_answer(LATE, &id("2"), stamp(6, version), &taken);
    }
    let published = leader.take_outputs().into_iter().filter_map(|output| match output {
        Output::Published(id, result) => Some((id.0, result)),
        _ => None,
    });
    let outdated = |version| Err(NotPublished::Outdated(stamp(6, version)));
    assert_eq!(
        published.collect::<Vec<_>>(),
        [(1, outdated(7)), (2, Ok(stamp(6, 8))), (3, Ok(stamp(6, 9))), (4, outdated(9))]
    );
    assert_eq!(leader.durable().configuration.bytes, "3");
}

#[test]
fn follower_accepts_a_configuration_above_its_own_publishing_limit() {
    let mut member = member();
    assert!(member.handle_heartbeat(SECOND, &heartbeat("2", 6, 0, &[b'x'; 101])).expect("a response").success);
    assert_eq!(member.durable().configuration.bytes.len(), 101, "its own limit is 100");
}

#[test]
fn elections_and_publications_continue_after_the_maximum_term_and_version() {
    let last = Term::MAX.get();
    let mut next = member();
    assert!(
        next.handle_heartbeat(SECOND, &heartbeat("2", last, Version::MAX.get(), b"x")).expect("a response").success
    );
    next.handle_time(LATE);
    for other in ["2", "3"] {
        next.handle_probe_answer(LATE, &id(other), &HBeatReturn { term: last, ..HBeatReturn::default() });
    }
    let granted = ReqVoteReturn { term: last + 1, vote_granted: true, store: 0 };
    next.handle_vote_answer(LATE, &id("2"), Term::new(last + 1).expect("a term"), &granted);
    assert_eq!((next.role(), next.durable().configuration.stamp), (Role::Leader, stamp(last + 1, 0)));
    next.handle_publish(LATE, PublishId(1), None, Bytes::from_static(b"new"));
    assert_eq!(next.durable().configuration.stamp, stamp(last + 1, 1));
    // A member in the maximum term votes and follows. A member that is far behind accepts the next term only from a majority.
    let mut near = member();
    assert!(near.handle_vote(SECOND, &ReqVote { last_term: last, ..vote("2", last) }).vote_granted);
    assert!(near.handle_heartbeat(SECOND, &heartbeat("3", last + 1, 1, b"new")).expect("a response").success);
    let mut far = member();
    far.handle_heartbeat(SECOND, &heartbeat("3", last + 1, 1, b"new")).expect_err("a single member is not trusted");
    far.handle_time(LATE);
    let leads = HBeatReturn { term: last + 1, hears_leader: true, ..HBeatReturn::default() };
    far.handle_probe_answer(LATE, &id("2"), &leads);
    far.handle_probe_answer(LATE, &id("2"), &leads);
    assert_eq!(far.durable().term.get(), 5);
    far.handle_probe_answer(LATE, &id("3"), &leads);
    assert!(far.handle_heartbeat(LATE, &heartbeat("3", last + 1, 1, b"new")).expect("a response").success);
}

#[test]
fn member_with_a_forged_version_recovers_by_forcing_a_new_term() {
    let mut member = member();
    let mut send = |millis, version| {
        let answer = member.handle_heartbeat(SECOND + Duration::from_millis(millis), &heartbeat("2", 6, version, b"x"));
        let answer = answer.expect("a response");
        (answer.success, answer.term)
    };
    assert_eq!(send(0, 8), (true, 6));
    assert_eq!(send(1, 2_000_000_000), (true, 6), "a forged heartbeat");
    for millis in (150..1_650).step_by(150) {
        assert_eq!(send(millis, 9), (true, 6), "it may be a reordered heartbeat");
    }
    assert_eq!(send(1_650, 9), (false, 7), "the leader learns that its term is over");
    assert!(member.handle_heartbeat(4 * SECOND, &heartbeat("3", 7, 10, b"next")).expect("a response").success);
    assert_eq!(member.durable().configuration.bytes, "next");
}

#[test]
fn publication_fails_when_versions_are_exhausted() {
    let mut leader = leader();
    leader.durable.configuration.stamp.version = Version::MAX;
    let _ = leader.take_outputs();
    leader.handle_publish(LATE, PublishId(1), None, Bytes::from_static(b"new"));
    assert_eq!(leader.take_outputs(), [Output::Published(PublishId(1), Err(NotPublished::Exhausted))]);
}
