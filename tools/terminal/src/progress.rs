//! The progress bar, which is one line on standard error. It is shown only on a terminal.

use indicatif::{ProgressBar, ProgressStyle};
use std::time::{Duration, Instant};

/// Minimum time between two redraws.
const REDRAW_MIN: Duration = Duration::from_millis(100);

/// A progress bar for successive phases. It draws nothing if standard error is not a terminal.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    drawn: Instant,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress::new()
    }
}

impl Progress {
    /// Creates a bar, which stays invisible until the first phase starts.
    pub fn new() -> Progress {
        let bar = ProgressBar::new(0);
        let style = ProgressStyle::with_template("{prefix:>20} [{bar:40}] {msg}");
        bar.set_style(style.expect("the template is constant").progress_chars("=> "));
        Progress { bar, drawn: Instant::now() }
    }

    /// Starts a phase that counts up to `steps`.
    pub fn phase(&mut self, name: &'static str, steps: u64) {
        self.bar.reset();
        self.bar.set_length(steps);
        self.bar.set_prefix(name);
        self.bar.set_message("");
        self.bar.tick();
    }

    /// Whether enough time has passed to draw again.
    pub fn is_due(&self, now: Instant) -> bool {
        now.duration_since(self.drawn) >= REDRAW_MIN
    }

    /// Draws the phase at `step`, with a message.
    pub fn draw(&mut self, now: Instant, step: u64, message: String) {
        self.drawn = now;
        self.bar.set_message(message);
        self.bar.set_position(step);
        self.bar.tick();
    }

    /// Removes the bar before the report is printed.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
