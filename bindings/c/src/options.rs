//! The options with which a node starts.

use crate::codes::{Code, RAFTYARD_UNSUPPORTED};
use crate::error::{Error, Result, guard, required};
use crate::settings;
use crate::values::{Slice, Text, free, give};
use raftyard_cluster::admin::Admin;
use raftyard_cluster::{ClusterConfig, NodeSpec};
use raftyard_node::settings::{GroupOptions, NodeTls, TlsMode};
use raftyard_node::{Bytes, GroupId, NodeBuilder, NodeId};
use std::collections::HashMap;
use std::ffi::c_char;
use std::mem::MaybeUninit;

/// The version of this header. It rises when a release adds something. A library supports all headers up to its own
/// version.
pub const RAFTYARD_ABI_VERSION: u32 = 3;

/// C and C++ code expects the stack that a thread gets by default on Linux.
const STACK_BYTES: usize = 8 << 20;

/// The options with which a node starts. Only one thread at a time may use them.
pub struct Options {
    pub(crate) builder: NodeBuilder,
    pub(crate) peers: Vec<NodeSpec>,
    pub(crate) groups: GroupTable,
    pub(crate) has_group_options: bool,
    pub(crate) cluster: ClusterConfig,
    /// The last option that was set and that applies only to a cluster.
    pub(crate) cluster_option: Option<String>,
    pub(crate) admin: Admin,
    pub(crate) tls_mode: Option<TlsMode>,
    certificates: Option<[Bytes; 3]>,
}

/// The options of groups. The cores read this table, so they never call foreign code for them.
#[derive(Clone, Default)]
pub(crate) struct GroupTable {
    defaults: GroupOptions,
    groups: HashMap<GroupId, GroupOptions>,
}

/// Returns the release of the library, such as "1.2.3".
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

/// Creates the default options of a node, which are durable. Pass `RAFTYARD_ABI_VERSION` as `abi_version`, so that a
/// library that is older than your header returns an error. `id` must be above 0, and unique in the cluster. The node
/// creates `data_dir` for its log, which must be on a disk. A cluster also accepts the id 0, and then chooses the id:
/// see `raftyard_node_wait_for_id`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_new(
    abi_version: u32,
    id: u64,
    data_dir: Text,
    options: Option<&mut MaybeUninit<*mut Options>>,
) -> Code {
    guard(|| {
        give("options", options, || {
            if !(1..=RAFTYARD_ABI_VERSION).contains(&abi_version) {
                let problem = format!(
                    "the program needs ABI version {abi_version}, but this library supports 1 to {RAFTYARD_ABI_VERSION}"
                );
                return Err(Error::new(RAFTYARD_UNSUPPORTED, problem + "; install a newer libraftyard"));
            }
            Ok(Options::new(raftyard_node::Node::builder(NodeId(id), data_dir.path("data_dir")?)))
        })
    })
}

/// Frees the options. A node that has started does not need them.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_free(options: Option<Box<Options>>) {
    free(options);
}

/// Sets an option of the node or of its cluster. docs/configuration.md lists the names, defaults and limits. Most
/// limits are checked when the node starts. Values are written like this:
///
///     Durations                 "50us", "250ms", "10s", "5m"
///     Sizes                     "4096", "64MiB"
///     Others                    "true", "none", "lease"
///     listen                    "10.0.0.1:7000", or ":7000" for all interfaces, with IPv4 and IPv6
///     peers, initial_nodes      "1=10.0.0.1:7000,2=db2:7000". The list may include this node. "/ZONE" may follow an address.
///     join, wal_dirs            A list with commas
///     tls_mode                  "require" (the default), "prefer" or "allow". It needs `raftyard_options_set_tls`.
///     admin_token               The token with which `raftyard_node_http` accepts commands that change a cluster
///
/// This call resolves a host name in `listen`. Other names need not resolve yet, and are resolved again for each new
/// connection. `apply_threads` must be above 0, and the default of `apply_stack_bytes` is 8 MiB.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_set(options: Option<&mut Options>, name: Text, value: Text) -> Code {
    guard(|| settings::set_option(required("options", options)?, name.read("name")?, value.read("value")?))
}

/// Sets an option of this node's replica of a group, or of all groups if `group` is 0. The names are `retain_bytes`,
/// `retain_entries`, `compact_by_hand`, `election_priority` and `witness`. These options are not stored, so set them at
/// every start. A cluster does not accept them.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_set_group(
    options: Option<&mut Options>,
    group: u64,
    name: Text,
    value: Text,
) -> Code {
    guard(|| {
        let options = required("options", options)?;
        options.groups.set(group, name, value)?;
        options.has_group_options = true;
        Ok(())
    })
}

/// Adds a key to the `initial_splits` of a new cluster. Add the keys in ascending order.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_add_split(options: Option<&mut Options>, key: Slice) -> Code {
    guard(|| {
        let options = required("options", options)?;
        options.cluster.initial_splits.push(key.copy("key")?);
        options.cluster_option = Some("initial_splits".to_owned());
        Ok(())
    })
}

/// Enables TLS 1.3 between the nodes. The arguments are the contents of PEM files. docs/security.md describes the
/// certificates.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_options_set_tls(
    options: Option<&mut Options>,
    authorities: Slice,
    certificate: Slice,
    key: Slice,
) -> Code {
    guard(|| {
        let options = required("options", options)?;
        // Invalid certificates stay set, so that a program that ignores the error does not start without TLS.
        options.certificates = Some(Default::default());
        options.certificates =
            Some([authorities.copy("authorities")?, certificate.copy("certificate")?, key.copy("key")?]);
        options.tls().map(drop)
    })
}

impl Options {
    pub(crate) fn new(builder: NodeBuilder) -> Options {
        Options {
            builder: builder.apply_stack_bytes(STACK_BYTES),
            peers: Vec::new(),
            groups: GroupTable::default(),
            has_group_options: false,
            cluster: ClusterConfig::new([]),
            cluster_option: None,
            admin: Admin::read_only(),
            tls_mode: None,
            certificates: None,
        }
    }

    pub(crate) fn tls(&self) -> Result<Option<NodeTls>> {
        let Some([authorities, certificate, key]) = &self.certificates else {
            let missing = |_| Err(Error::option("tls_mode is set, but the node has no certificates; set them too"));
            return self.tls_mode.map_or(Ok(None), missing);
        };
        let tls = NodeTls::new(authorities, certificate, key).map_err(Error::certificate)?;
        Ok(Some(tls.with_mode(self.tls_mode.unwrap_or_default())))
    }
}

impl GroupTable {
    pub(crate) fn get(&self, group: GroupId) -> GroupOptions {
        *self.groups.get(&group).unwrap_or(&self.defaults)
    }

    pub(crate) fn set(&mut self, group: u64, name: Text, value: Text) -> Result<()> {
        let (name, value) = (name.read("name")?, value.read("value")?);
        let set = |options| settings::set_group_option(options, name, value);
        match group {
            0 => self.groups.values_mut().chain([&mut self.defaults]).try_for_each(set),
            _ => set(self.groups.entry(GroupId(group)).or_insert(self.defaults)),
        }
    }
}
