//! Creating, removing, restarting and replacing replicas.

mod binding;
mod creation;
pub(crate) mod data_loss;
mod founding;
mod identity;
pub(crate) mod removal;
pub(crate) mod replacement;
mod restart;
