//! The types of a node's settings.
//!
//! Set every setting with the [`NodeBuilder`](crate::NodeBuilder). The builder stores the values in a [`NodeConfig`] and
//! a [`NodeOptions`], whose fields document each setting in detail. A program needs those two types only if it handles
//! settings as data, for example to load them from a file.

pub(crate) mod config;
pub(crate) mod node_settings;
pub(crate) mod options;
#[doc(hidden)]
pub mod table;

pub use crate::addresses::{AddressBook, HostPort, listen_address};
pub use crate::settings::config::{Durability, NodeConfig};
pub use crate::settings::options::NodeOptions;
pub use raftyard_runtime::driver::Resolver;
#[cfg(feature = "tls")]
pub use raftyard_runtime::driver::tls::{NodeTls, TlsMode};
pub use raftyard_runtime::group::GroupOptions;
pub use raftyard_storage::device::IoDriver;
pub use raftyard_storage::io::WriteMode;
