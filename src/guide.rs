//! Compiles the code blocks of the library guide as doctests. `tests/integration/docs/links.rs` checks that no page is
//! missing here.

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/corruption.md")]
struct Corruption;

#[doc = include_str!("../docs/library/engine-contract.md")]
struct EngineContract;

#[doc = include_str!("../docs/library/groups.md")]
struct Groups;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/keys.md")]
struct Keys;

#[doc = include_str!("../docs/library/monitoring.md")]
struct Monitoring;

#[doc = include_str!("../docs/library/nodes.md")]
struct Nodes;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/own-store.md")]
struct OwnStore;

#[cfg(all(feature = "cluster", feature = "metrics"))]
#[doc = include_str!("../docs/library/partitions.md")]
struct Partitions;

#[cfg(all(feature = "cluster", feature = "metrics"))]
#[doc = include_str!("../docs/runbooks/recovery.md")]
struct Recovery;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/ranges.md")]
struct Ranges;

#[doc = include_str!("../docs/library/requests.md")]
struct Requests;

#[doc = include_str!("../docs/library/snapshots.md")]
struct Snapshots;

#[doc = include_str!("../docs/library/stores.md")]
struct Stores;

#[cfg(feature = "cluster")]
#[doc = include_str!("../docs/library/testing.md")]
struct Testing;

#[cfg(feature = "lsm")]
#[doc = include_str!("../docs/library/tutorial.md")]
struct Tutorial;
