//! Handles Ctrl-C and termination signals, so that a run stops early but still removes its files.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this process was asked to stop. Code that waits for the cluster checks the flag at least ten times per
/// second. Some steps cannot be interrupted, so the flag is checked between them. These steps are opening a node, each
/// half of the baseline measurement, the verification and the shutdown.
#[derive(Clone, Debug)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Installs the signal handlers. A second signal terminates the process immediately, in case the graceful shutdown
    /// hangs. SIGHUP stays ignored if the process was started with it ignored.
    pub fn listen() -> io::Result<Interrupt> {
        Interrupt::listen_to(if ignores_hangup() { &[SIGINT, SIGTERM] } else { &[SIGINT, SIGTERM, SIGHUP] })
    }

    fn listen_to(signals: &[i32]) -> io::Result<Interrupt> {
        let flag = Arc::new(AtomicBool::new(false));
        for &signal in signals {
            signal_hook::flag::register_conditional_default(signal, Arc::clone(&flag))?;
            signal_hook::flag::register(signal, Arc::clone(&flag))?;
        }
        Ok(Interrupt(flag))
    }

    /// Whether a signal was received.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The signals of a server: SIGINT and SIGTERM stop it as with an [`Interrupt`], and SIGHUP asks it to reload.
#[derive(Clone, Debug)]
pub struct Signals {
    stop: Interrupt,
    reload: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers.
    pub fn listen() -> io::Result<Signals> {
        let reload = Arc::default();
        signal_hook::flag::register(SIGHUP, Arc::clone(&reload))?;
        Ok(Signals { stop: Interrupt::listen_to(&[SIGINT, SIGTERM])?, reload })
    }

    /// Whether the server was asked to stop.
    pub fn should_stop(&self) -> bool {
        self.stop.is_set()
    }

    /// Whether SIGHUP was received since the last call.
    pub fn take_reload(&self) -> bool {
        self.reload.swap(false, Ordering::Relaxed)
    }
}

/// Whether this process was started with SIGHUP ignored, as `nohup` does.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & (1 << (SIGHUP - 1)) != 0)
}
