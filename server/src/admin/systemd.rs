//! Sends readiness, status and watchdog notifications to systemd. Nothing is sent without `NOTIFY_SOCKET`.

use super::notify_socket::NotifySocket;
use super::status::{Phase, Status};
use sd_notify::NotifyState;

const LOG_TARGET: &str = "raftyard::serve::admin::systemd";

#[derive(Default)]
pub(super) struct Systemd {
    /// The last status that was sent. It changes whenever the phase or the readiness changes.
    summary: String,
}

impl Systemd {
    pub(super) fn update(&mut self, status: &Status, live: bool) {
        let Some(address) = std::env::var_os("NOTIFY_SOCKET").filter(|address| !address.is_empty()) else { return };
        let summary = status.summary();
        let changed = summary != self.summary;
        let news = [
            (changed, NotifyState::Status(&summary)),
            (changed && status.ready, NotifyState::Ready),
            (changed && status.phase == Phase::Leaving, NotifyState::Stopping),
            (live && sd_notify::watchdog_enabled().is_some(), NotifyState::Watchdog),
        ];
        let news: String = news.iter().filter(|(holds, _)| *holds).map(|(_, state)| format!("{state}\n")).collect();
        if news.is_empty() {
            return;
        }
        match NotifySocket::parse(&address).and_then(|socket| socket.send(&news)) {
            Ok(()) => self.summary = summary,
            Err(error) => tracing::warn!(target: LOG_TARGET, "cannot notify systemd (NOTIFY_SOCKET): {error}"),
        }
    }
}
