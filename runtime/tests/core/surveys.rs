//! Status queries that cover all groups of a core.

use super::rig::{Rig, config};
use crate::house::House;
use crate::standing::{a_group, lag};
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{GroupConfig, RoleName};
use raftyard_runtime::mail::{Limit, Mail, Only, Unavailable};
use std::time::Duration;

const GROUPS: u64 = 3_000;

fn many() -> Rig {
    let mut rig = Rig::new(config());
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("valid");
    let group = |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
    let founded = rig.create_groups((1..=GROUPS).map(group).collect());
    rig.settle();
    assert_eq!(founded.try_recv().expect("answered"), Ok(Vec::new()));
    rig
}

#[test]
fn a_status_query_lists_each_group_once_and_omits_removed_groups() {
    let mut rig = many();
    drop(rig.remove_anyway(17));
    // The query must also work while the disk is stalled, because that is when operators need it.
    rig.hold_disk = true;
    let answer = rig.survey(Only::Everybody);
    rig.settle();
    let mut groups: Vec<u64> =
        answer.try_recv().expect("answered").expect("told").iter().map(|status| status.group.0).collect();
    groups.sort_unstable();
    assert_eq!(groups, (1..=GROUPS).filter(|&id| id != 17).collect::<Vec<_>>());
}

#[test]
fn unhealthy_groups_are_found_among_many_healthy_groups() {
    let mut rig = many();
    let healthy = rig.survey(Only::Unhealthy);
    rig.settle();
    assert_eq!(healthy.try_recv().expect("answered"), Ok(Vec::new()));
    drop(rig.propose(2_900, b"panic"));
    // The other voter never starts, so this group has no leader.
    rig.create_group_with(GROUPS + 1, &[1, 2]).expect("a new group");
    rig.settle();
    let ailing = rig.survey(Only::Unhealthy);
    rig.settle();
    let ailing = ailing.try_recv().expect("answered").expect("told");
    let found: Vec<_> = ailing.iter().map(|status| (status.group.0, status.role == RoleName::Failed)).collect();
    assert_eq!(found, [(2_900, true), (GROUPS + 1, false)]);
}

#[test]
fn excess_concurrent_status_queries_are_rejected() {
    let mut rig = many();
    let answers: Vec<_> = (0..20).map(|_| rig.survey(Only::Everybody)).collect();
    rig.settle();
    let answers: Vec<_> = answers.iter().map(|answer| answer.try_recv().expect("answered")).collect();
    let is_refused = |answer: &&Result<_, Unavailable>| matches!(answer, Err(Unavailable::Overloaded(overload)) if overload.limit == Limit::Surveys);
    let refused = answers.iter().filter(is_refused).count();
    assert_eq!((answers.iter().filter(|answer| answer.is_ok()).count(), refused), (16, 4));
}

/// The member needs entries that the others have compacted, and its snapshot takes a while.
#[test]
fn a_member_is_reported_as_pending_until_it_has_its_snapshot() {
    let (mut house, group, [leader, away, _]) = lag(a_group(0), 1_000);
    let unhealthy = |house: &mut House| {
        let (reply, answer) = oneshot::channel();
        house.input(house.place_of(leader, group), Input::Mail(Mail::StatusQuery { only: Only::Unhealthy, reply }));
        house.pass(Duration::from_millis(1));
        answer.try_recv().expect("the reply arrives in the same turn").expect("told")
    };
    house.start(away);
    house.pass(Duration::from_millis(500));
    let told = unhealthy(&mut house);
    let pending: Vec<_> = told.iter().flat_map(|status| status.pending_replicas()).map(|peer| peer.node).collect();
    assert_eq!((told.len(), pending), (1, vec![away]), "{told:?}");
    assert_eq!((told[0].down_replicas().count(), told[0].unreachable().count()), (0, 0), "{told:?}");
    house.pass(Duration::from_secs(2));
    assert_eq!(unhealthy(&mut house), []);
}
