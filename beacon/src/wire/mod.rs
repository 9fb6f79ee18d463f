//! The messages, generated from the .proto files in this directory. `beacon/tests/integration/generated_code.rs` explains
//! how to regenerate them.

#![allow(missing_docs, unreachable_pub, dead_code, clippy::all, clippy::unwrap_used)]

pub(crate) mod raft {
    include!("../generated/raft.rs");
}

pub(crate) mod operator {
    include!("../generated/raftyard.beacon.rs");
}

pub(crate) mod state {
    include!("../generated/raftyard.beacon.state.rs");
}
