//! A group of replicas in one process, with simulated disks, clocks and network. Raft's invariants are checked after every
//! step.

pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod invariants;
pub(crate) mod packet;
