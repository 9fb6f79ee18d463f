//! Connects a command to its node and to the terminal: shows the progress, and notices Ctrl-C.

use super::handler::Handler;
use super::http::Limit;
use raftyard_cluster::admin::client::{Connection, Progress, Response};
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::print_error;
use raftyard_terminal::progress::Progress as Bar;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

/// A change can take two times the default `request_timeout` of a cluster.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// A poll can be repeated twice before the node gives up its task.
const POLL_TIMEOUT: Duration = Duration::from_secs(50);
/// The time to stop a task after Ctrl-C.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two lines of progress, if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const BAR_STEPS: u64 = 1000;

#[derive(Default)]
pub(super) struct Session {
    /// This is `None` for a command that needs no node.
    pub(super) handler: Option<Handler>,
    /// This exists once a command has shown progress. Until then, Ctrl-C ends the process.
    display: Option<Display>,
}

struct Display {
    interrupt: Interrupt,
    bar: Bar,
    printed_at: Instant,
}

impl Connection for Session {
    fn post(&mut self, body: &[u8], is_repeatable: bool) -> io::Result<Response> {
        let handler =
            self.handler.as_mut().ok_or_else(|| io::Error::other("this command needs the address of a node"))?;
        let is_interrupted = || self.display.as_ref().is_some_and(|display| display.interrupt.is_set());

        let limit = if is_repeatable {
            Limit { timeout: POLL_TIMEOUT, is_interrupted: &is_interrupted }
        } else if is_interrupted() {
            Limit { timeout: STOP_TIMEOUT, is_interrupted: &|| false }
        } else {
            Limit { timeout: COMMAND_TIMEOUT, is_interrupted: &is_interrupted }
        };
        handler.post(body, is_repeatable, limit)
    }

    fn show(&mut self, progress: &Progress) -> io::Result<()> {
        let display = match &mut self.display {
            Some(display) => display,
            None => self.display.insert(Display::new()?),
        };
        if display.interrupt.is_set() {
            return Err(io::ErrorKind::Interrupted.into());
        }

        display.draw(progress, Instant::now());
        Ok(())
    }
}

impl Display {
    fn new() -> io::Result<Display> {
        let mut bar = Bar::new();
        bar.phase("Working", BAR_STEPS);

        Ok(Display { interrupt: Interrupt::listen()?, bar, printed_at: Instant::now() })
    }

    fn draw(&mut self, progress: &Progress, now: Instant) {
        let text = if progress.text.is_empty() { "the command is still running" } else { &progress.text };

        if self.bar.is_due(now) {
            let step = progress.done.saturating_mul(BAR_STEPS).checked_div(progress.total);
            self.bar.draw(now, step.unwrap_or(0), text.to_owned());
        }
        if now - self.printed_at >= LINE_INTERVAL && !io::stderr().is_terminal() {
            self.printed_at = now;
            print_error(text);
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.bar.clear();
    }
}
