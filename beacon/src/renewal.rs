//! Renews certificates while a member runs. The TLS files are reloaded when their contents change, and new connections use the
//! new certificate. Existing connections close when their calls finish.

use super::accept::Port;
use super::config::TlsFiles;
use super::handle::causes;
use super::service::BeaconService;
use super::tls::Tls;
use std::net::TcpListener;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

const LOG_TARGET: &str = "raftyard::beacon::renewal";

/// Interval between checks of the TLS files.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Receives the contents of the TLS files after each change.
pub(super) type Renewals = watch::Receiver<Option<Tls>>;

/// Polls the TLS files until all receivers are dropped.
pub(super) async fn poll_files(files: TlsFiles, mut held: Tls, renewed: watch::Sender<Option<Tls>>) {
    while !renewed.is_closed() {
        tokio::time::sleep(LOOK_INTERVAL).await;
        match Tls::read(&files) {
            Ok(tls) if tls != held => match tls.check() {
                Ok(()) => {
                    tracing::info!(target: LOG_TARGET, "reloaded the TLS files");
                    held = tls.clone();
                    renewed.send_replace(Some(tls));
                }
                // The files may be in the middle of an update, with only some of them replaced.
                Err(error) => tracing::warn!(
                    target: LOG_TARGET,
                    "the new TLS files are invalid or do not match each other, so the previous files stay in use: {}",
                    causes(&error)
                ),
            },
            Ok(_) => {}
            Err(error) => tracing::warn!(target: LOG_TARGET, "{error}"),
        }
    }
}

/// Waits for the next renewal. Never resolves if no more renewals can arrive.
pub(super) async fn next(renewals: &mut Renewals) -> Tls {
    loop {
        if renewals.changed().await.is_err() {
            return std::future::pending().await;
        }
        if let Some(tls) = renewals.borrow_and_update().clone() {
            return tls;
        }
    }
}

/// A beacon's server.
pub(super) struct Server {
    pub(super) port: Port,
    /// Handles to the same listening sockets, from which the port is rebuilt after a renewal.
    pub(super) listeners: Vec<TcpListener>,
    pub(super) service: BeaconService,
    pub(super) renewals: Renewals,
}

impl Server {
    /// Serves until `end` resolves, and then waits for the calls in flight.
    pub(super) async fn run(self, mut end: oneshot::Receiver<()>) {
        let Server { mut port, listeners, service, mut renewals } = self;
        loop {
            let (stop, stopped) = oneshot::channel::<()>();
            let mut serving = tokio::spawn(port.serve(service.clone(), async { drop(stopped.await) }));
            let served = tokio::select! {
                served = &mut serving => served,
                _ = &mut end => {
                    drop(stop);
                    serving.await
                }
                tls = next(&mut renewals) => {
                    match Port::new(&listeners, Some(tls)) {
                        // The previous server keeps running until its connections have closed.
                        Ok(renewed) => port = renewed,
                        Err(error) => {
                            tracing::error!(target: LOG_TARGET, "the beacon's gRPC server stopped: {error}");
                            return;
                        }
                    }
                    continue;
                }
            };
            if let Ok(Err(error)) = served {
                tracing::error!(target: LOG_TARGET, "the beacon's gRPC server stopped: {}", causes(&error));
            }
            return;
        }
    }
}
