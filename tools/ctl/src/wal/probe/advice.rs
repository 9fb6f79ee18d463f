//! Derives recommended node settings from the measurements.

use super::cell::{Cell, DEPTHS, MODES, Measured, SIZES, mode_name};
use raftyard_node::settings::WriteMode;
use serde::Serialize;
use std::fmt;

/// A mode that is faster on an idle host is not chosen if it is slower by more than this factor on a busy host.
const BUSY_RATIO_MAX: f64 = 2.0;
/// A higher depth must reduce the wait to this fraction. Otherwise it only makes batches smaller.
const DEPTH_GAIN: f64 = 0.85;

/// The recommended settings, and the measurements that justify them.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Advice {
    /// For `NodeConfig::write_mode`.
    write_mode: &'static str,
    /// For `NodeConfig::wal_depth`.
    wal_depth: usize,
    /// The latency of sequential 4 KiB writes in each mode, without polling.
    modes: Vec<ModeTimes>,
    /// The expected wait of a command at each depth, in microseconds.
    waits_us: Vec<(usize, f64)>,
    /// The ratio of latency with polled completions to latency without polling. The values are the medians over all
    /// configurations on the idle host and on the busy host.
    polled_by_asleep: [Option<f64>; 2],
    /// The corresponding ratios for writes with and without a registered file and buffers.
    registered_by_not: [Option<f64>; 2],
}

#[derive(Clone, Copy, Debug, Serialize)]
struct ModeTimes {
    write_mode: &'static str,
    quiet_p50_us: f64,
    busy_p50_us: f64,
    busy_mean_us: f64,
    busy_p99_us: f64,
}

impl Advice {
    pub(super) fn from(cells: &[Measured]) -> Advice {
        let write_mode = best_mode(cells);
        let waits_us = DEPTHS.map(|depth| (depth, wait(cells, write_mode, depth)));
        let [(_, alone), ..] = waits_us;
        let better = waits_us.iter().filter(|(_, wait)| *wait <= alone * DEPTH_GAIN);
        let wal_depth = better.min_by(|a, b| a.1.total_cmp(&b.1)).map_or(1, |(depth, _)| *depth);
        let modes = MODES.map(|mode| ModeTimes {
            write_mode: mode_name(mode),
            quiet_p50_us: at(cells, mode, false, |m| m.p50_us),
            busy_p50_us: at(cells, mode, true, |m| m.p50_us),
            busy_mean_us: at(cells, mode, true, mean_us),
            busy_p99_us: at(cells, mode, true, |m| m.p99_us),
        });
        let by = |busy, toggle: fn(&mut Cell) -> &mut bool| ratio(cells, busy, toggle);
        Advice {
            write_mode: mode_name(write_mode),
            wal_depth,
            modes: modes.to_vec(),
            waits_us: waits_us.to_vec(),
            polled_by_asleep: [false, true].map(|busy| by(busy, |cell| &mut cell.polled)),
            registered_by_not: [false, true].map(|busy| by(busy, |cell| &mut cell.registered)),
        }
    }
}

/// Returns the mode that is faster on the idle host. If that mode is much slower than the other mode on the busy host,
/// returns `Adaptive`. The busy host is judged by the mean. Its median would hide that every tenth write waits for
/// milliseconds, and there are too few writes for a reliable p99.
fn best_mode(cells: &[Measured]) -> WriteMode {
    let quiet = |mode| at(cells, mode, false, |m| m.p50_us);
    let busy = |mode| at(cells, mode, true, mean_us);
    let [one, other] = MODES;
    let (faster, slower) = if quiet(one) <= quiet(other) { (one, other) } else { (other, one) };
    if busy(faster) > busy(slower) * BUSY_RATIO_MAX { WriteMode::Adaptive } else { faster }
}

/// For sequential writes, the mean latency is the inverse of the throughput.
fn mean_us(measured: &Measured) -> f64 {
    1e6 / measured.writes_per_s
}

/// Returns one metric of a mode's small sequential writes, which is how a log writes.
fn at(cells: &[Measured], write_mode: WriteMode, busy: bool, number: fn(&Measured) -> f64) -> f64 {
    let cell = Cell { bytes: SIZES[0], write_mode, depth: 1, registered: false, polled: false, busy };
    find(cells, cell).map_or(f64::INFINITY, number)
}

/// The mean wait of a command that arrives while `depth` writes of 64 KiB are kept in flight. The command waits for the
/// next write to complete, and then for its own write.
fn wait(cells: &[Measured], write_mode: WriteMode, depth: usize) -> f64 {
    let cell = Cell { bytes: SIZES[1], write_mode, depth, registered: false, polled: false, busy: false };
    find(cells, cell).map_or(f64::INFINITY, |m| m.p50_us * (1.0 + 0.5 / depth as f64))
}

fn find(cells: &[Measured], cell: Cell) -> Option<&Measured> {
    cells.iter().find(|measured| measured.cell == cell)
}

/// The ratio of latency with a feature to latency without it, as the median over all configurations on the idle or the
/// busy host.
fn ratio(cells: &[Measured], busy: bool, toggle: fn(&mut Cell) -> &mut bool) -> Option<f64> {
    let with = cells.iter().filter(|measured| measured.cell.busy == busy).filter_map(|measured| {
        let mut without = measured.cell;
        let was_on = std::mem::take(toggle(&mut without));
        was_on.then(|| find(cells, without).map(|other| measured.p50_us / other.p50_us)).flatten()
    });
    let mut ratios = with.collect::<Vec<_>>();
    ratios.sort_unstable_by(f64::total_cmp);
    ratios.get(ratios.len() / 2).copied()
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Recommended settings (NodeConfig):")?;
        writeln!(f, "  durability = Sync, write_mode = {}, wal_depth = {}", self.write_mode, self.wal_depth)?;
        for mode in &self.modes {
            writeln!(
                f,
                "  {}: a 4 KiB write takes {:.0} us (p50). With busy CPUs: p50 {:.0} us, mean {:.0} us, p99 {:.0} us.",
                mode.write_mode, mode.quiet_p50_us, mode.busy_p50_us, mode.busy_mean_us, mode.busy_p99_us
            )?;
        }
        write!(f, "  A command that arrives during a 64 KiB write waits about")?;
        for (index, (depth, wait)) in self.waits_us.iter().enumerate() {
            let between = if index == 0 { "" } else { "," };
            write!(f, "{between} {wait:.0} us with wal_depth = {depth}")?;
        }
        writeln!(f, ".")?;
        if let [Some(quiet), Some(busy)] = self.polled_by_asleep {
            writeln!(
                f,
                "  With polling for completions instead of sleeping, a write takes {quiet:.2} x as long ({busy:.2} x \
                 with busy CPUs). Polling uses a whole CPU.\n  A node always sleeps while it waits for completions; \
                 this is not configurable."
            )?;
        }
        match self.registered_by_not {
            [Some(quiet), Some(busy)] => writeln!(
                f,
                "  With registered files and buffers, a write takes {quiet:.2} x as long ({busy:.2} x with busy \
                 CPUs). A node has no setting for registration."
            ),
            _ => {
                writeln!(
                    f,
                    "  Registered buffers were not measured, because the locked memory limit is too low (ulimit -l)."
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Models a device whose median latency is given by `time`, and whose p99 is ten times the median.
    fn cells(time: impl Fn(&Cell) -> f64) -> Vec<Measured> {
        let measured = |cell: Cell| {
            let p50_us = time(&cell);
            Measured { cell, p50_us, p99_us: p50_us * 10.0, writes_per_s: 1e6 / p50_us, writes: 1000 }
        };
        Cell::all().into_iter().map(measured).collect()
    }

    #[test]
    fn the_faster_mode_is_chosen_unless_it_is_much_slower_on_a_busy_host() {
        let device = |dsync_busy: f64| {
            cells(move |cell| match (cell.write_mode, cell.busy) {
                (WriteMode::Dsync, false) => 100.0,
                (WriteMode::Dsync, true) => dsync_busy,
                _ => 130.0,
            })
        };
        assert_eq!(Advice::from(&device(200.0)).write_mode, "Dsync");
        assert_eq!(Advice::from(&device(4000.0)).write_mode, "Adaptive");
        let linked_faster = cells(|cell| if cell.write_mode == WriteMode::LinkedSync { 90.0 } else { 100.0 });
        assert_eq!(Advice::from(&linked_faster).write_mode, "LinkedSync");
    }

    #[test]
    fn depth_is_raised_only_where_the_device_works_in_parallel() {
        let one_at_a_time = cells(|cell| 100.0 * cell.depth as f64);
        assert_eq!(Advice::from(&one_at_a_time).wal_depth, 1);
        let hardly = cells(|cell| [100.0, 108.0, 125.0][cell.depth / 2]);
        assert_eq!(Advice::from(&hardly).wal_depth, 1, "a tenth less is not worth smaller batches");
        let parallel = cells(|_| 100.0);
        assert_eq!(Advice::from(&parallel).wal_depth, 4);
        let up_to_two = cells(|cell| if cell.depth == 4 { 250.0 } else { 100.0 });
        assert_eq!(Advice::from(&up_to_two).wal_depth, 2);
    }

    #[test]
    fn polling_and_registration_are_reported_as_ratios() {
        let time = |cell: &Cell| if cell.polled { 80.0 } else { 100.0 } * if cell.registered { 0.5 } else { 1.0 };
        let all = cells(time);
        let text = Advice::from(&all).to_string();
        assert!(text.contains("takes 0.80 x") && text.contains("takes 0.50 x"), "{text}");
        let unregistered = all.into_iter().filter(|measured| !measured.cell.registered).collect::<Vec<_>>();
        assert!(Advice::from(&unregistered).to_string().contains("ulimit -l"));
    }
}
