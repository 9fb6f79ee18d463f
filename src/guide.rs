//! Compiles the code blocks of the library guide as doctests. `tests/integration/docs/links.rs` checks that no page is
//! missing here.

#[doc = include_str!("../docs/library/backups.md")]
struct Backups;

#[doc = include_str!("../docs/library/change-capture.md")]
struct ChangeCapture;

#[doc = include_str!("../docs/library/consistency.md")]
struct Consistency;

#[cfg(feature = "executor")]
#[doc = include_str!("../docs/library/cores.md")]
struct Cores;

#[doc = include_str!("../docs/library/engine-contract.md")]
struct EngineContract;

#[doc = include_str!("../docs/library/forwarding.md")]
struct Forwarding;

#[doc = include_str!("../docs/library/groups.md")]
struct Groups;

#[doc = include_str!("../docs/library/leadership.md")]
struct Leadership;

#[doc = include_str!("../docs/library/membership.md")]
struct Membership;

#[doc = include_str!("../docs/library/monitoring.md")]
struct Monitoring;

#[doc = include_str!("../docs/library/nodes.md")]
struct Nodes;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/partitions.md")]
struct Partitions;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/runbooks/partitions.md")]
struct OperatingPartitions;

#[doc = include_str!("../docs/library/proposals.md")]
struct Proposals;

#[doc = include_str!("../docs/library/reads.md")]
struct Reads;

#[doc = include_str!("../docs/library/recovery.md")]
struct Recovery;

#[doc = include_str!("../docs/library/sessions.md")]
struct Sessions;

#[doc = include_str!("../docs/library/snapshots.md")]
struct Snapshots;

#[doc = include_str!("../docs/library/state-machines.md")]
struct StateMachines;

#[doc = include_str!("../docs/library/stores.md")]
struct Stores;

#[doc = include_str!("../docs/library/testing.md")]
struct Testing;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/tutorial.md")]
struct Tutorial;

#[doc = include_str!("../docs/library/witnesses.md")]
struct Witnesses;
