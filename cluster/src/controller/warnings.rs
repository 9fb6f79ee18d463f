//! Keeps the periodic tasks from logging the same warning in every round.

use crate::lock::lock;
use std::sync::Mutex;

#[derive(Default)]
pub(super) struct Warnings {
    last: Mutex<String>,
}

impl Warnings {
    /// Logs a warning, unless it is the same as the previous warning.
    pub(super) fn log(&self, text: &str) {
        let previous = std::mem::replace(&mut *lock(&self.last), text.to_owned());
        if previous != text {
            tracing::warn!("{text}");
        }
    }
}
