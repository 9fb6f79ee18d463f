//! Edge cases of histories.
