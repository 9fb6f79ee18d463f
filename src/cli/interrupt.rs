//! Ctrl-C and the polite kill: the run ends early, and still removes what it made.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether somebody asked this process to end. Whatever waits for the cluster looks here at least ten times a second.
/// What can't be stopped halfway is finished first, and looked at between: a node's opening, each half of the floor's
/// measurement, the verification and the shutdown.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Listens from now on. A second signal ends the process at once, in case the orderly end hangs. The end of the terminal is
    /// none for who was started to outlive it.
    pub(crate) fn listen() -> io::Result<Interrupt> {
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

    /// Whether a signal came.
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The signals of a server: SIGINT and SIGTERM end it as with an [`Interrupt`], and SIGHUP asks it to reload.
#[cfg(feature = "beacon")]
#[derive(Clone, Debug)]
pub(crate) struct Signals {
    end: Interrupt,
    reload: Arc<AtomicBool>,
}

#[cfg(feature = "beacon")]
impl Signals {
    /// Listens from now on.
    pub(crate) fn listen() -> io::Result<Signals> {
        let reload = Arc::default();
        signal_hook::flag::register(SIGHUP, Arc::clone(&reload))?;
        Ok(Signals { end: Interrupt::listen_to(&[SIGINT, SIGTERM])?, reload })
    }

    /// Whether the server was asked to end.
    pub(crate) fn should_end(&self) -> bool {
        self.end.is_set()
    }

    /// Whether SIGHUP came since the last call.
    pub(crate) fn take_reload(&self) -> bool {
        self.reload.swap(false, Ordering::Relaxed)
    }
}

/// Whether whoever started this process told it to ignore SIGHUP, as `nohup` does.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & (1 << (SIGHUP - 1)) != 0)
}
