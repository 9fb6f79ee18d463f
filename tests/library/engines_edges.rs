//! Edge cases of engines.
