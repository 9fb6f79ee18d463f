//! Measures the scheduler in a model of a large cluster, without threads or I/O.

use raftyard_cluster::simulation::Model;
use raftyard_node::NodeId;
use std::time::Duration;

const NODES: u64 = 256;
const ZONES: u64 = 4;
const ROUNDS_MAX: usize = 100_000;
/// One minute of rounds.
const STEADY_ROUNDS: u32 = 240;
/// In a steady cluster, this many partitions report a small change of their size and load in each round.
const REPORTS_PER_ROUND: usize = 500;
const MIB: u64 = 1 << 20;

/// Prints one line per event: its name, the scheduler's time, its longest round, and the moved data divided by the minimum.
pub(crate) fn run(partitions: u32) -> Result<(), String> {
    // The sizes of partitions lie between half of `split_bytes` and all of it.
    let size = |number: u64| (128 + number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 127) * MIB;
    let mut numbers = 2..;
    eprintln!("creating {NODES} nodes in {ZONES} zones, with {partitions} partitions");
    let mut model = Model::new(NODES, ZONES, partitions, || size(numbers.next().unwrap_or(0)));
    measure("start", &mut model, 0)?;

    let before = model.scheduler_time;
    (0..STEADY_ROUNDS).for_each(|_| _ = model.round());
    println!("at rest: {:.0} us per round", ((model.scheduler_time - before) / STEADY_ROUNDS).as_secs_f64() * 1e6);
    let (groups, moved) = (model.groups(), (model.copied_bytes, model.leader_moves));
    let mut reporting = groups.iter().cycle().zip(0..);
    for _ in 0..STEADY_ROUNDS {
        for (group, number) in reporting.by_ref().take(REPORTS_PER_ROUND) {
            model.report(*group, size(group.0) + number % 3 * MIB, 100 + number % 1000);
        }
        model.round();
    }
    println!(
        "steady load: {} MiB and {} leaders moved",
        (model.copied_bytes - moved.0) / MIB,
        model.leader_moves - moved.1
    );

    model.set_down(NodeId(1), true);
    let lost = model.bytes_on(|node| node.0 == 1);
    measure("dead node", &mut model, lost)?;
    // An empty node takes the place of the dead one, because a cluster cannot have more nodes.
    model.set_down(NodeId(1), false);
    let share = model.bytes_on(|_| true) / NODES;
    measure("added node", &mut model, share)?;
    let in_zone = |node: NodeId| node.0 % ZONES == 2;
    (1..=NODES).map(NodeId).filter(|node| in_zone(*node)).for_each(|node| model.set_down(node, true));
    let lost = model.bytes_on(in_zone);
    measure("zone outage", &mut model, lost)
}

fn measure(event: &str, model: &mut Model, bytes_min: u64) -> Result<(), String> {
    let (time, bytes) = (model.scheduler_time, model.copied_bytes);
    model.longest_round = Duration::ZERO;
    if !model.settle(ROUNDS_MAX) {
        return Err(format!("the model has not settled after the {event}"));
    }
    let ratio = (model.copied_bytes - bytes) as f64 / bytes_min.max(1) as f64;
    let moved = if bytes_min > 0 { format!(", moved {ratio:.2} times the minimum") } else { String::new() };
    let [time, longest] = [model.scheduler_time - time, model.longest_round].map(|time| time.as_secs_f64());
    println!("{event}: {time:.2} s in all, longest round {longest:.2} s{moved}");
    Ok(())
}
