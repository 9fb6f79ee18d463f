//! Operations on one replica that several components need. They have no state, and each function lists the state that it borrows.

pub(super) mod engines;
pub(super) mod events;
pub(super) mod failure;
pub(super) mod identity;
pub(super) mod limits;
pub(super) mod reads;
pub(super) mod removal;
