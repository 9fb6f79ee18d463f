//! Tells systemd when the node is ready, how it is, and that it lives. Without `NOTIFY_SOCKET` nothing is sent.

use super::status::{Phase, Status};
use sd_notify::NotifyState;

#[derive(Default)]
pub(super) struct Systemd {
    /// What it was told last. It changes whenever the phase or the readiness does.
    summary: String,
}

impl Systemd {
    pub(super) fn update(&mut self, status: &Status, live: bool) {
        let summary = status.summary();
        let changed = summary != self.summary;
        let news = [
            (changed, NotifyState::Status(&summary)),
            (changed && status.ready, NotifyState::Ready),
            (changed && status.phase == Phase::Leaving, NotifyState::Stopping),
            (live && sd_notify::watchdog_enabled().is_some(), NotifyState::Watchdog),
        ];
        let news: Vec<_> = news.into_iter().filter_map(|(holds, state)| holds.then_some(state)).collect();
        if news.is_empty() {
            return;
        }
        match sd_notify::notify(&news) {
            Ok(()) => self.summary = summary,
            Err(error) => tracing::warn!("cannot notify systemd (NOTIFY_SOCKET): {error}"),
        }
    }
}
