//! Measures the latency that forwarding adds to a write, and compares it with one round trip between the same two nodes.

use crate::Failure;
use crate::load::median;
use crate::testbed::Testbed;
use clap::Args;
use raftyard::errors::ForwardError;
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, GroupId, NodeId};
use std::time::Instant;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Requests of each kind
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    requests: u32,
}

pub(crate) fn run(options: &crate::Options, forwarding: &Options) -> Result<(), Failure> {
    if options.nodes < 2 {
        return Err("--nodes: at least 2 are required".into());
    }
    let testbed = Testbed::open(options, &NodeConfig { leader_handovers_per_second: 0, ..NodeConfig::default() })?;
    let (leader, follower) = (testbed.leaders[0], (testbed.leaders[0] + 1) % testbed.len());
    let command = Bytes::from(vec![7; options.value_bytes]);
    let missing = testbed.nodes().nth(follower).ok_or("the follower is down")?.group(GroupId(u64::MAX));
    let local = || Ok(testbed.handle(0, leader).propose(command.clone()).wait().map(drop)?);
    let forwarded = || Ok(testbed.handle(0, follower).propose_on_leader(command.clone()).wait().map(drop)?);
    // The leader's node rejects this request without writing anything, because it has no such group.
    let round_trip = || match missing.propose_on(NodeId(leader as u64 + 1), command.clone()).wait() {
        Err(ForwardError::Failed { .. }) => Ok(()),
        other => Err(format!("expected a rejection, but got {other:?}").into()),
    };
    let kinds: [&dyn Fn() -> Result<(), Failure>; 3] = [&local, &forwarded, &round_trip];
    let mut micros = [const { Vec::new() }; 3];
    // The kinds take turns, in a rotating order, so that they are measured under the same conditions.
    for round in 0..forwarding.requests as usize {
        for kind in (round..round + kinds.len()).map(|kind| kind % kinds.len()) {
            let started = Instant::now();
            kinds[kind]()?;
            micros[kind].push(started.elapsed().as_secs_f64() * 1e6);
        }
    }
    let [local, forwarded, round_trip] = micros.map(median);
    for (name, p50) in [("write on the leader", local), ("forwarded write", forwarded), ("round trip", round_trip)] {
        println!("{name:<22}{p50:>8.0} µs at p50");
    }
    println!("forwarding adds {:.2} round trips", (forwarded - local) / round_trip);
    testbed.shutdown()
}
