//! The closed loop and its report, with the same rules as the Go rivals' `load` package. Any failed write aborts the run.

use crate::machine::Value;
use crate::{Failure, Raft};
use rustix::time::{ClockId, clock_gettime};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::{Duration, Instant, sleep_until};

const VALUE_BYTES: usize = 128;

/// Displayed as one line of JSON.
pub(crate) struct Report {
    /// Includes writes outside the measured window.
    pub(crate) acknowledged: usize,
    /// Invariant: sorted, and not empty.
    latencies: Vec<Duration>,
    duration: Duration,
    cores_used: f64,
}

pub(crate) async fn measure(
    leaders: &Arc<[Raft]>,
    concurrency: usize,
    warmup: Duration,
    duration: Duration,
) -> Result<Report, Failure> {
    let from = Instant::now() + warmup;
    let until = from + duration;
    let clients: Vec<_> = (0..concurrency).map(|_| tokio::spawn(drive(leaders.clone(), from..until))).collect();
    sleep_until(from).await;
    let (started, cpu_before) = (Instant::now(), cpu_seconds());
    sleep_until(until).await;
    let cores_used = (cpu_seconds() - cpu_before) / started.elapsed().as_secs_f64();

    let mut report = Report { acknowledged: 0, latencies: Vec::new(), duration, cores_used };
    for client in clients {
        let (acknowledged, latencies) = client.await??;
        report.acknowledged += acknowledged;
        report.latencies.extend(latencies);
    }
    if report.latencies.is_empty() {
        return Err("no response within the window".into());
    }
    report.latencies.sort_unstable();
    Ok(report)
}

/// Runs one client. Returns the total number of acknowledged writes, and the latencies of the writes within the window.
async fn drive(leaders: Arc<[Raft]>, window: Range<Instant>) -> Result<(usize, Vec<Duration>), Failure> {
    let (mut acknowledged, mut latencies) = (0, Vec::new());
    let mut random = fastrand::Rng::new();
    let mut started = Instant::now();
    while started < window.end {
        let mut value = vec![0; VALUE_BYTES];
        random.fill(&mut value);
        leaders[random.usize(..leaders.len())].client_write(Value(value.into())).await?;
        acknowledged += 1;
        let now = Instant::now();
        if window.contains(&now) {
            latencies.push(now - started);
        }
        started = now;
    }
    Ok((acknowledged, latencies))
}

fn cpu_seconds() -> f64 {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.latencies.len();
        let [min, p50, p99] = [0, 50, 99].map(|percent| self.latencies[count * percent / 100].as_micros());
        let throughput = count as f64 / self.duration.as_secs_f64();
        let cpu = self.cores_used * 1e6 / throughput;
        write!(out, r#"{{"throughput_ops_per_s":{throughput},"latency_us":{{"min":{min},"p50":{p50},"p99":{p99}}},"#)?;
        write!(out, r#""cpu_us_per_op":{cpu},"acknowledged_in_all":{},"unknown":0}}"#, self.acknowledged)
    }
}
