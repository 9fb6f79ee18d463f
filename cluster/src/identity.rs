//! The identity of a cluster.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::{NonZeroU64, ParseIntError};
use std::str::FromStr;

/// The random identity of a cluster. It is displayed and parsed as a decimal number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(NonZeroU64);

impl ClusterId {
    pub(crate) const fn new(number: u64) -> Option<ClusterId> {
        match NonZeroU64::new(number) {
            Some(number) => Some(ClusterId(number)),
            None => None,
        }
    }

    pub(crate) fn from_nonce(nonce: u64) -> ClusterId {
        ClusterId(NonZeroU64::new(nonce).unwrap_or(NonZeroU64::MAX))
    }

    /// Returns the identity as a number, which is never zero.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<ClusterId, ParseIntError> {
        text.trim().parse().map(ClusterId)
    }
}
