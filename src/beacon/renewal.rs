//! Certificates are renewed while members run. Files that hold something else are read again, and whoever connects from then on
//! sees it; connections that stand end when their calls do.

use super::accept::Port;
use super::config::TlsFiles;
use super::handle::causes;
use super::service::BeaconService;
use super::tls::Tls;
use std::net::TcpListener;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How often the files are looked at.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// What the TLS files held each time that they changed.
pub(super) type Renewals = watch::Receiver<Option<Tls>>;

/// Looks at the files for as long as somebody wants to know.
pub(super) async fn look(files: TlsFiles, mut held: Tls, renewed: watch::Sender<Option<Tls>>) {
    while !renewed.is_closed() {
        tokio::time::sleep(LOOK_INTERVAL).await;
        match Tls::read(&files) {
            Ok(tls) if tls != held => match tls.check() {
                Ok(()) => {
                    tracing::info!("reloaded the TLS files");
                    held = tls.clone();
                    renewed.send_replace(Some(tls));
                }
                // Perhaps one of them is new already, and the next not yet.
                Err(error) => tracing::warn!(
                    "the new TLS files are invalid or do not match, so the previous ones stay in use: {}",
                    causes(&error)
                ),
            },
            Ok(_) => {}
            Err(error) => tracing::warn!("{error}"),
        }
    }
}

/// The next renewal. Never, where there are none.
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
    /// The same port, to be taken again.
    pub(super) listener: TcpListener,
    pub(super) service: BeaconService,
    pub(super) renewals: Renewals,
}

impl Server {
    /// Serves until `end`, and then until the calls under way are answered.
    pub(super) async fn run(self, mut end: oneshot::Receiver<()>) {
        let Server { mut port, listener, service, mut renewals } = self;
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
                    let renewed = listener.try_clone().map_err(Into::into).and_then(|same| Port::new(same, Some(tls)));
                    match renewed {
                        // The one before goes on until its connections have ended.
                        Ok(renewed) => port = renewed,
                        Err(error) => {
                            tracing::error!("the beacon's gRPC server stopped: {error}");
                            return;
                        }
                    }
                    continue;
                }
            };
            if let Ok(Err(error)) = served {
                tracing::error!("the beacon's gRPC server stopped: {}", causes(&error));
            }
            return;
        }
    }
}
