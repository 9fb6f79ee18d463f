//! State machines and helpers that several test modules share.

pub(crate) mod counter;
pub(crate) mod durable_sum;
pub(crate) mod echo;
pub(crate) mod probe;
pub(crate) mod process;
pub(crate) mod single_group;
pub(crate) mod text;
