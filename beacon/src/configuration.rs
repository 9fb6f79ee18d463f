//! The configuration on which a beacon's members agree, and the stamp that orders configurations.

use bytes::Bytes;
use std::fmt;
use std::str::FromStr;

/// The highest term or version that is accepted from a single message without further checks. A number near `i32::MAX` would
/// leave no successor, and would block the cluster permanently. The terms above this limit are reserved for the elections that
/// follow such a number, and [`protocol`](super::protocol) accepts them only in small steps.
const NUMBER_MAX: i32 = i32::MAX - (1 << 20);

/// An election term. Each term has at most one leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(i32);

/// A counter that increases with each publication. The counter does not restart when the leader changes: the new leader
/// continues from the version of the configuration that it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(i32);

macro_rules! number {
    ($name:ident, $last:expr) => {
        impl $name {
            /// The highest value that a member accepts unconditionally. Only a term can exceed it, through later elections.
            pub const MAX: $name = $name(NUMBER_MAX);

            /// Converts a number from a protocol message. Returns `None` if it is negative or too large. A version may not
            /// exceed [`Self::MAX`], and a term must be less than `i32::MAX`.
            #[must_use]
            pub fn new(number: i32) -> Option<$name> {
                (0..=$last).contains(&number).then_some($name(number))
            }

            /// Returns the number as it appears in protocol messages.
            #[must_use]
            pub fn get(self) -> i32 {
                self.0
            }

            /// Returns the successor, or `None` if there is none.
            pub(crate) fn next(self) -> Option<$name> {
                $name::new(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(Term, i32::MAX - 1);
number!(Version, NUMBER_MAX);

/// The term and version of a configuration. A higher stamp is newer, and a member's stamp never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The term of the leader that sent the configuration. Stamps are ordered by term first.
    pub term: Term,
    /// The version of the configuration.
    pub version: Version,
}

impl Stamp {
    pub(crate) fn new(term: i32, version: i32) -> Option<Stamp> {
        Some(Stamp { term: Term::new(term)?, version: Version::new(version)? })
    }
}

/// The text is not a valid [`Stamp`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid stamp {text:?}: expected TERM.VERSION, such as 3.7")]
pub struct StampError {
    /// The rejected text.
    pub text: String,
}

impl FromStr for Stamp {
    type Err = StampError;

    /// Parses `3.7`, or the display form `term 3 version 7`.
    fn from_str(text: &str) -> Result<Stamp, StampError> {
        let words: Vec<_> = text.split_whitespace().collect();
        let numbers = match words[..] {
            ["term", term, "version", version] => Some((term, version)),
            _ => text.split_once('.'),
        };
        let parse = |(term, version): (&str, &str)| Stamp::new(term.parse().ok()?, version.parse().ok()?);
        numbers.and_then(parse).ok_or_else(|| StampError { text: text.to_owned() })
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {} version {}", self.term, self.version)
    }
}

/// A published configuration. Until something is published, the content is `{}` followed by a newline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The configuration's term and version. A new leader sends its current configuration again under its own term. You
    /// may therefore receive the same bytes twice, the second time with a higher stamp.
    pub stamp: Stamp,
    /// The published content. The beacon does not interpret it.
    pub bytes: Bytes,
}

impl Configuration {
    /// The placeholder for "no configuration". Empty bytes would make members that run the Go package discard their
    /// configuration.
    pub(crate) const NONE: Bytes = Bytes::from_static(b"{}\n");
}

impl Default for Configuration {
    fn default() -> Configuration {
        Configuration { stamp: Stamp::default(), bytes: Configuration::NONE }
    }
}
