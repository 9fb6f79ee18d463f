//! A deterministic simulation of the protocol under message loss, delays, partitions, crashes at critical moments, and lost
//! directories. Clusters consist of Raftyard members only, or include models of the Go package. Some writers publish
//! conditionally, some lose their responses, and other clients watch. Each restart may change a member's size limit. A seed
//! determines the whole run.
//!
//! `RAFTYARD_BEACON_SEEDS=0..10000` selects the seeds (see `scripts/server/beacon.sh seeds`). A failure prints its
//! seed. `scripts/simulator/bugs.sh beacon` checks that the simulation finds deliberate bugs.

mod checks;
mod go_member;
mod hostile;
mod scenarios;
mod schedule;
mod world;

/// The default seeds, which take a second or two.
const SEEDS: std::ops::Range<u64> = 0..400;

fn seeds() -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("RAFTYARD_BEACON_SEEDS") else { return SEEDS };
    let range = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range.unwrap_or_else(|| panic!("RAFTYARD_BEACON_SEEDS={text}: should be like 0..10000"))
}
