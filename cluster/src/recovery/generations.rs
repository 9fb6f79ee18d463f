//! Chooses the generation with which keys continue after a restore or a recovery. This module performs no I/O.
//!
//! Programs use generations as versions and fencing tokens, so a new generation must exceed all that the old partitions
//! can have had. Those partitions may have continued for any time after their data was copied. The new generation
//! therefore follows the time of day, at a rate that no partition's splits and merges can reach.

/// The lowest generation that comes from the clock. Rebuilds before release 0.2.0 chose random generations below it.
const CLOCK_BASE: u64 = 1 << 63;
/// Each microsecond has two to the power of this many generations, which lasts until the year 2112.
const TICK_BITS: u32 = 11;
/// A clock that is further ahead is wrong, and must leave generations for later use.
const MICROS_MAX: u64 = (1 << 52) - (1 << 40);
/// The margin that remains if the clock is behind the clock of an earlier restore or recovery.
const MARGIN_MIN: u64 = 1 << 16;
/// Below [`CLOCK_BASE`], the bits above this many identify the rebuild that has created the cluster, if any.
const RANDOM_ORIGIN_SHIFT: u32 = 32;

/// Returns the new generation. `known` is the highest generation that has survived, and `micros` is the time of day.
pub(crate) fn generation_after(known: u64, micros: u64) -> u64 {
    let from_clock = CLOCK_BASE | micros.min(MICROS_MAX) << TICK_BITS;
    let from_known = known.saturating_add(MARGIN_MIN) >> TICK_BITS << TICK_BITS;

    from_clock.max(from_known)
}

/// Whether two generations come from the same bootstrap or rebuild. This holds only until the cluster has an identity,
/// because a restore or a partial recovery then makes its generations jump.
pub(super) const fn have_same_origin(first: u64, second: u64) -> bool {
    let shift = if first < CLOCK_BASE { RANDOM_ORIGIN_SHIFT } else { TICK_BITS };
    first >> shift == second >> shift
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;

    #[test]
    fn a_new_generation_exceeds_those_that_an_old_cluster_has_used_since_its_backup() {
        let highest_of_an_old_rebuild = u64::from(u32::MAX >> 1) << RANDOM_ORIGIN_SHIFT;
        let first = generation_after(0, NOW);
        assert!(first > highest_of_an_old_rebuild + 1_000_000);

        // A million splits within one second do not catch up with the clock.
        assert!(generation_after(0, NOW + 1_000_000) > first + 1_000_000);
    }

    #[test]
    fn a_wrong_clock_does_not_lower_a_generation() {
        for micros in [NOW, u64::MAX] {
            let first = generation_after(0, micros);
            assert!(generation_after(first + 5, 0) > first + MARGIN_MIN / 2);
        }
    }
}
