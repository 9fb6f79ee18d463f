//! Maps, sorts and concurrent futures whose algorithms are compiled once.
//!
//! The compiler generates a B-tree, a sort or a set of futures again for each type and each closure that it is used
//! with. The types and functions here pass only positions or trait objects to those algorithms. That costs an
//! allocation or an indirect call, so the code that runs for each request uses the standard types directly.

pub(crate) mod concurrent;
mod map;
mod sort;
#[cfg(test)]
mod tests;

pub(crate) use map::OrderedMap;
pub(crate) use sort::OrderBy;
