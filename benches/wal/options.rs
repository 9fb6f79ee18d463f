//! The flags of this benchmark.

use clap::{Parser, ValueEnum};
use raftyard_storage::io::WriteMode;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

/// Compares Raftyard's log with raft-engine in alternating rounds, with the bare device as the baseline.
#[derive(Clone, Debug, Parser, Serialize)]
#[command(name = "wal")]
pub(crate) struct Options {
    /// Number of rounds; every side runs every case once per round
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,

    /// Measured seconds per side and round
    #[arg(long, value_name = "S", default_value_t = 2.0, value_parser = seconds)]
    pub(crate) seconds: f64,

    /// Seconds of warm-up before each measurement
    #[arg(long, value_name = "S", default_value_t = 0.7, value_parser = seconds)]
    pub(crate) warmup: f64,

    /// Parent of each round's temporary directory; must support direct I/O
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,

    /// Write everything measured to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Only cases whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) only: String,

    /// How Raftyard's log makes a batch durable
    #[arg(long, value_enum, default_value_t = Mode::Adaptive)]
    pub(crate) write_mode: Mode,

    /// Maximum number of batches in flight in Raftyard's log
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=4))]
    pub(crate) depth: u8,

    /// Segment size of Raftyard's log in MiB
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(16..=1024))]
    pub(crate) segment_mib: u16,

    /// How the thread of Raftyard's log is woken
    #[arg(long, value_enum, default_value_t = Wake::Ring)]
    pub(crate) wake: Wake,

    /// Maximum seconds to wait for an idle host before each measurement
    #[arg(long, value_name = "S", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=3600))]
    pub(crate) patience: u16,

    /// Do not prefill raft-engine's files, which is its default
    #[arg(long)]
    pub(crate) rival_unfilled: bool,

    /// Write and compact 1 GiB before each round, so that Raftyard's log reuses its segments as it does in a long run. A round ends
    /// early if it uses up these segments
    #[arg(long)]
    pub(crate) recycled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    /// One write with RWF_DSYNC
    Dsync,
    /// A write and a linked fdatasync
    LinkedSync,
    /// The mode that was faster recently
    Adaptive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Wake {
    /// The thread waits on the device's io_uring
    Ring,
    /// The device signals an eventfd, as in a node, where the core waits for more than the disk
    Eventfd,
}

impl From<Mode> for WriteMode {
    fn from(mode: Mode) -> WriteMode {
        match mode {
            Mode::Dsync => WriteMode::Dsync,
            Mode::LinkedSync => WriteMode::LinkedSync,
            Mode::Adaptive => WriteMode::Adaptive,
        }
    }
}

impl Options {
    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub(crate) fn warmup(&self) -> Duration {
        Duration::from_secs_f64(self.warmup)
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.05..=60.0).contains(&seconds) => Ok(seconds),
        _ => Err("must be a number from 0.05 to 60".to_owned()),
    }
}
