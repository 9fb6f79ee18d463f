//! Error types that appear inside other errors, for programs that need to inspect the cause.

pub use raftyard_raft::{CampaignError as NoCampaign, ForceError as NotForced, SettingsError};
pub use raftyard_runtime::core::{MachineError, OpenError as OpenCoreError};
pub use raftyard_storage::device::ProbeError;
pub use raftyard_storage::format::record::RecordFault;
pub use raftyard_storage::incarnations::StartsError;
pub use raftyard_storage::io::IoError;
pub use raftyard_storage::manifest::ManifestError;
pub use raftyard_storage::redistribute::RedistributeError;
pub use raftyard_storage::wal::{WalConfigError, WalError, WalFailure};
