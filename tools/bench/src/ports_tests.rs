//! Tests of the port allocator. They are not in `ports.rs`, because many integration tests include that file.

use super::ports::free_runs;
use std::collections::BTreeSet;

#[test]
fn no_port_is_allocated_twice() {
    let ports = |(nodes, cores): (u16, u16)| {
        let runs = free_runs(nodes, cores).expect("this machine has some free ports");
        runs.into_iter().flat_map(move |run| run.port()..run.port() + cores)
    };
    // Request more ports than one block has, from several threads.
    let threads =
        [(3, 4), (90, 2), (3, 40), (60, 1)].map(|wanted| std::thread::spawn(move || Vec::from_iter(ports(wanted))));
    let given: Vec<u16> = threads.into_iter().flat_map(|thread| thread.join().expect("ports")).collect();
    assert_eq!((given.len(), BTreeSet::from_iter(&given).len()), (372, 372));
}
