//! Samples the node once per second and caches the result. Requests to the admin port are served from the cache, so
//! they put no load on the cores.

use super::certificates::Certificates;
use super::memo::Memo;
use super::problem_log::ProblemLog;
use super::resharding::ReshardingTracker;
use super::sample::{Sample, Samples};
use super::status::{CertificateRow, Phase, Resharding, Space, Status};
use super::systemd::Systemd;
use super::tables::duration;
use super::trends::Trends;
use super::{VERSION, problems};
use crate::front::counters::Counters;
use crate::log;
use crate::membership::survey::{ProblemQuery, QUERIES_MAX};
use crate::membership::{self, ServerMembership, View};
use crate::problem::Problem;
use raftyard_node::Node;
use raftyard_node::health::{Health, HealthQuery};
use raftyard_node::status::{Event, Events};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

const LOG_TARGET: &str = "raftyard::serve::admin::monitor";

const INTERVAL: Duration = Duration::from_secs(1);
/// A core that has not responded for this long is considered hung, and the process should be killed.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A failed startup should log only its error. The startup is therefore logged once the node is open, or after this
/// delay.
const QUIET_START: Duration = Duration::from_secs(5);
/// How often a starting node checks whether it has become ready.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node that can serve postpones its readiness to wait for the connections to running peers.
const CONNECT_MAX: Duration = Duration::from_secs(2);

pub(super) struct Monitor {
    membership: Arc<ServerMembership>,
    counters: Arc<Counters>,
    data_dir: PathBuf,
    /// The URL of the admin port, or the reason why the port is off.
    url: String,
    /// The security warnings, which are logged with the start.
    warnings: Vec<String>,
    started: Instant,
    start_logged: Once,
    /// Triggers a sample before the next one is due.
    changed: Notify,
    state: Mutex<State>,
    /// The memo that was last written.
    saved: Mutex<Memo>,
}

#[derive(Default)]
struct State {
    /// Invariant: upgraded only under the lock, so that the caller that replaces it is then the node's only owner.
    node: Weak<Node>,
    /// Whether the client ports are open and send their requests to this node.
    accepts_clients: bool,
    /// When this node was first seen to be able to serve.
    serving_since: Option<Instant>,
    /// See [`Monitor::complete_startup`].
    is_startup_complete: bool,
    /// The cores' last answer; empty before the first.
    health: Arc<Health>,
    /// When the pending health query was sent to the cores.
    asked: Option<Instant>,
    leader_changes: u64,
    samples: Samples,
    trends: Trends,
    resharding: ReshardingTracker,
    /// `None` until this process has opened the node.
    memo: Option<Memo>,
    certificates: Vec<CertificateRow>,
}

impl Monitor {
    pub(super) fn new(
        membership: Arc<ServerMembership>,
        counters: Arc<Counters>,
        data_dir: PathBuf,
        url: String,
        warnings: Vec<String>,
    ) -> Monitor {
        let (started, start_logged, changed) = (Instant::now(), Once::new(), Notify::new());
        Monitor {
            membership,
            counters,
            data_dir,
            url,
            warnings,
            started,
            start_logged,
            changed,
            state: Mutex::default(),
            saved: Mutex::default(),
        }
    }

    pub(super) fn set_node(&self, node: Weak<Node>) {
        let mut state = self.state();
        (state.node, state.accepts_clients) = (node, false);
        (state.serving_since, state.is_startup_complete) = (None, false);
        self.changed.notify_one();
    }

    pub(super) fn set_accepts_clients(&self) {
        self.state().accepts_clients = true;
        self.changed.notify_one();
    }

    /// Never returns.
    pub(super) async fn watch(self: Arc<Self>, certificates: Certificates) {
        let (mut problem_log, mut systemd, mut query) = (ProblemLog::default(), Systemd::default(), None);
        loop {
            let change = futures_lite::future::or(self.changed.notified(), self.complete_startup(&mut query));
            let _ = timeout(INTERVAL, change).await;
            self.query_cores(&mut query).await;
            let sample = self.sample();
            self.state().samples.push(sample);
            let rows = certificates.rows();
            self.state().certificates = rows;
            let status = self.status();
            if status.phase == Phase::Waiting || self.started.elapsed() >= QUIET_START {
                self.log_start();
            }
            problem_log.update(&status, Instant::now());
            systemd.update(&status, self.check_live().is_ok());
            log::close_windows();
        }
    }

    /// Answers the queries of `raftyard cluster status`. All waiting queries share one new sample.
    pub(super) async fn answer(self: Arc<Self>, mut queries: mpsc::Receiver<ProblemQuery>) {
        let mut waiting = Vec::new();
        while queries.recv_many(&mut waiting, QUERIES_MAX).await > 0 {
            // Queries must not pile up at a hung core.
            let is_responsive = self.query_age() < INTERVAL;
            let query = self.state().node.upgrade().filter(|_| is_responsive).map(|node| node.health());
            if let Some(query) = query
                && let Ok(Ok(health)) = timeout(INTERVAL, query).await
            {
                self.set_health(health);
            }
            let problems = self.status().problems;
            waiting.drain(..).for_each(|query| drop(query.send(problems.clone())));
        }
    }

    /// Only the first call counts as a start.
    pub(super) fn record_start(&self) {
        if self.state().memo.is_none() {
            let mut memo = Memo::load(&self.data_dir);
            memo.handle_start(unix_seconds());
            self.membership.earlier_boundary.merge(memo.boundary);
            self.state().memo = Some(memo);
            self.save_memo();
        }
    }

    pub(super) fn record_clean_shutdown(&self) {
        self.state().memo.iter_mut().for_each(Memo::handle_clean_shutdown);
        self.save_memo();
    }

    /// Saves the progress of reshardings on another thread, so that a slow disk cannot block the admin port.
    pub(super) async fn record_progress(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            if self.membership.view().moves_slots {
                let this = Arc::clone(&self);
                drop(tokio::task::spawn_blocking(move || this.save_memo()).await);
            }
        }
    }

    fn save_memo(&self) {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut memo) = self.state().memo.clone() else { return };
        memo.boundary = memo.boundary.max(self.membership.boundary.encode());
        if memo != *saved {
            memo.save(&self.data_dir);
            *saved = memo;
        }
    }

    fn track_resharding(&self, view: &View) -> Option<Resharding> {
        let (moved_slots, now) = (view.layout.moved_slots(&self.membership.boundary), Instant::now());
        let messages = self.state().resharding.update(view, moved_slots, now);
        for message in messages {
            tracing::info!(target: LOG_TARGET, "{message}");
        }
        self.state().resharding.status(view, self.membership.shown_moved_slots(view), now)
    }

    /// Resolves once per startup, when the node may be reported as ready. The cached health of a starting node predates
    /// its connections, so without this step a ready node would report that its peers are down.
    async fn complete_startup(&self, query: &mut Option<HealthQuery>) {
        if self.state().is_startup_complete {
            return std::future::pending().await;
        }
        loop {
            sleep(STARTUP_INTERVAL).await;
            if !self.can_serve() {
                continue;
            }
            let since = *self.state().serving_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= CONNECT_MAX {
                break;
            }
            self.query_cores(query).await;
            if query.is_none() && self.is_connected_to_running_peers() {
                break;
            }
        }
        self.state().is_startup_complete = true;
    }

    fn is_connected_to_running_peers(&self) -> bool {
        let view = self.membership.view();
        let is_running = |node| view.nodes.get(&node).is_some_and(|node| node.up);
        self.state().health.peers.iter().all(|peer| peer.connected || !is_running(peer.node))
    }

    /// Returns when the node has shut down.
    pub(super) async fn count_events(self: Arc<Self>, mut events: Events) {
        while let Some(event) = events.next().await {
            match event {
                Event::LeaderChanged { leader: Some(_), .. } => self.state().leader_changes += 1,
                Event::CoreFailed { .. } => self.changed.notify_one(),
                _ => {}
            }
            tokio::task::consume_budget().await;
        }
    }

    /// A query that times out is kept for the next call, so that queries do not pile up at a hung core.
    async fn query_cores(&self, query: &mut Option<HealthQuery>) {
        if query.is_none() {
            let mut state = self.state();
            *query = state.node.upgrade().map(|node| node.health());
            state.asked = query.is_some().then(Instant::now);
        }
        let Some(pending) = query else { return };
        let Ok(answer) = timeout(INTERVAL, pending).await else { return };
        (*query, self.state().asked) = (None, None);
        if let Ok(health) = answer {
            self.set_health(health);
        }
    }

    fn set_health(&self, health: Health) {
        self.state().health = Arc::new(health);
    }

    /// The current counters, with the cores' last response.
    pub(super) fn sample(&self) -> Sample {
        let state = self.state();
        let (health, leader_changes) = (Arc::clone(&state.health), state.leader_changes);
        Sample { uptime: self.started.elapsed(), health, clients: self.counters.totals(), leader_changes }
    }

    pub(super) fn status(&self) -> Status {
        // Read the readiness first, so that a ready node never shows a sample from before it was ready.
        let ready = self.is_ready();
        let (sample, view) = (self.sample(), self.membership.view());
        let mut status = self.state().samples.status(&sample, self.membership.own(), &view);
        (status.phase, status.waiting_for) = match self.membership.phase() {
            membership::Phase::Waiting(reason) => (Phase::Waiting, Some(reason)),
            membership::Phase::Loading => (Phase::Loading, None),
            membership::Phase::Serving => (Phase::Serving, None),
            membership::Phase::Leaving => (Phase::Leaving, None),
        };
        status.ready = ready;
        status.resharding = self.track_resharding(&view);
        status.certificates.clone_from(&self.state().certificates);
        status.filesystem = fullest_filesystem(&self.data_dir);
        status.memory = Some(self.membership.memory.summary());
        status.beacon_trouble = self.membership.nodes().beacon_trouble();
        status.recent_crashes = self.state().memo.as_ref().map_or(0, |memo| memo.recent_crashes(unix_seconds()));
        status.problems = problems::find(&status, self.query_age());
        status.problems.extend(self.state().trends.update(&sample));
        status.problems.sort_by_key(Problem::rank);
        status
    }

    pub(super) fn is_ready(&self) -> bool {
        let is_startup_complete = self.state().is_startup_complete;
        is_startup_complete && self.can_serve()
    }

    fn can_serve(&self) -> bool {
        let accepts_clients = self.state().accepts_clients;
        accepts_clients
            && self.membership.is_ready()
            && self.failed_log().is_none()
            && self.query_age() <= problems::ANSWER_MAX
    }

    /// Fails only if a restart would help. It does not fail while the node is loading, or because of problems on other
    /// nodes.
    pub(super) fn check_live(&self) -> Result<(), &'static str> {
        match self.failed_log() {
            Some(_) => Err("a write-ahead log has failed"),
            None if self.query_age() >= SILENCE_MAX => Err("a core is not responding"),
            None => Ok(()),
        }
    }

    /// A core whose log failed, and why.
    pub(super) fn failed_log(&self) -> Option<(u16, String)> {
        self.state().health.cores.iter().find_map(|core| Some((core.load.core, core.disk.failure.clone()?)))
    }

    /// Only the first call logs.
    pub(super) fn log_start(&self) {
        self.start_logged.call_once(|| {
            let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
            tracing::info!(
                target: LOG_TARGET,
                node = self.membership.own().0,
                version = VERSION,
                kernel = kernel.trim(),
                pid = std::process::id(),
                data_dir = &*self.data_dir.to_string_lossy(),
                admin = self.url,
                "started"
            );
            self.warnings.iter().for_each(|warning| tracing::warn!(target: LOG_TARGET, "{warning}"));
        });
    }

    pub(super) fn log_stop(&self) {
        if self.start_logged.is_completed() {
            tracing::info!(
                target: LOG_TARGET,
                node = self.membership.own().0,
                "stopped after {}",
                duration(self.started.elapsed().as_secs())
            );
        }
    }

    fn query_age(&self) -> Duration {
        self.state().asked.map_or(Duration::ZERO, |asked| asked.elapsed())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns the filesystem with the least free space among those of the data directory and its logs. A log may be on
/// another drive.
fn fullest_filesystem(data_dir: &std::path::Path) -> Option<Space> {
    let entries = data_dir.read_dir().into_iter().flatten().flatten();
    let logs = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"wal-"));
    let paths = [data_dir.to_owned()].into_iter().chain(logs.map(|log| log.path()));
    let spaces = paths.filter_map(|path| rustix::fs::statvfs(path).ok()).map(|filesystem| Space {
        size_bytes: filesystem.f_blocks.saturating_mul(filesystem.f_frsize),
        used_bytes: filesystem.f_blocks.saturating_sub(filesystem.f_bfree).saturating_mul(filesystem.f_frsize),
        available_bytes: filesystem.f_bavail.saturating_mul(filesystem.f_frsize),
    });
    spaces.min_by_key(|space| space.available_bytes)
}
