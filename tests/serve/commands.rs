//! Commands and their replies.
