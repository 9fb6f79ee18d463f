//! The timestamps of traced proposals.

use crate::harness::{SimCluster, Spec, three_replicas_in, try_response};
use raftyard_raft::Instant;
use raftyard_runtime::request::Request;
use raftyard_runtime::trace::{Trace, TraceEvent, TracePoint};
use std::num::NonZeroU32;
use std::time::Duration;

fn trace_writes(uses_shortcuts: bool) -> Vec<TraceEvent> {
    let mut cluster = SimCluster::stopped(Spec::new(3));
    let trace = Trace::new(NonZeroU32::new(4).expect("it is not zero"));
    for node in cluster.nodes() {
        cluster.start(node);
        for core in cluster.cores_of(node) {
            core.trace_with(trace.clone(), || Instant(1));
            if !uses_shortcuts {
                core.disable_shortcuts();
            }
        }
    }
    let (mut cluster, group, [leader, ..]) = three_replicas_in(cluster, 0);
    let core = cluster.core_hosting(leader, group);
    for count in [1, 1, 3].repeat(20) {
        let propose = |_| cluster.request(core, |reply| Request::Propose { group, data: "x".into(), reply });
        let responses: Vec<_> = (0..count).map(propose).collect();
        cluster.advance(Duration::from_millis(5));
        assert!(responses.iter().all(|response| matches!(try_response(response), Some(Ok(_)))));
    }
    std::iter::from_fn(|| trace.poll_event()).collect()
}

#[test]
fn shortcuts_take_the_same_timestamps_as_the_general_code() {
    let general = trace_writes(false);
    assert!(general.iter().filter(|event| event.point == TracePoint::Received).count() >= 20);
    assert_eq!(trace_writes(true), general);
}

#[test]
fn each_traced_proposal_is_stamped_as_applied_once() {
    let events = trace_writes(true);
    let indexes_at = |point| events.iter().filter(move |event| event.point == point).map(|event| event.index);

    assert!(indexes_at(TracePoint::Applied).eq(indexes_at(TracePoint::Proposed)));
}
