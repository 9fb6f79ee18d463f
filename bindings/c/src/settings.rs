//! Assigns settings by their names in `docs/configuration.md`. Values have the same notation as in the server's
//! settings.

use crate::addresses::{host_port, listen_address};
use crate::error::{Error, Result};
use crate::options::Options;
use raftyard_cluster::admin::Admin;
use raftyard_cluster::{ClusterConfig, NodeSpec, SharedSettings};
use raftyard_node::settings::{Durability, GroupOptions, IoDriver, TlsMode, WriteMode};
use raftyard_node::{NodeBuilder, NodeId, ReadMode};
use raftyard_terminal::value::{self, Unit};
use std::time::Duration;

/// The error describes the values that are allowed.
type Parsed<T> = std::result::Result<T, String>;

/// Defines a function that assigns the named field, and returns whether the name is known.
macro_rules! fields {
    (fn $function:ident($target:ty) { $($parse:expr => $($field:ident),+;)+ }) => {
        fn $function(target: &mut $target, name: &str, text: &str) -> Parsed<bool> {
            match name {
                $($(stringify!($field) => target.$field = $parse(text)?,)+)+
                _ => return Ok(false),
            }
            Ok(true)
        }
    };
}

/// Like `fields`, for the methods of the builder.
macro_rules! setters {
    (fn $function:ident { $($parse:expr => $($setter:ident),+;)+ }) => {
        fn $function(builder: &mut NodeBuilder, name: &str, text: &str) -> Parsed<bool> {
            let old = builder.clone();
            *builder = match name {
                $($(stringify!($setter) => old.$setter($parse(text)?),)+)+
                _ => return Ok(false),
            };
            Ok(true)
        }
    };
}

/// `ClusterConfig` and `SharedSettings` have these fields in common.
macro_rules! shared_fields {
    (fn $function:ident($target:ty) { $($own:tt)+ }) => {
        fields!(fn $function($target) {
            size => split_bytes, merge_bytes, session_bytes_max, verify_bytes_per_second;
            count => split_load, fill_percent_max;
            duration => merge_after, down_after, session_timeout, verify_interval;
            $($own)+
        });
    };
}

setters!(fn set_node {
    count => cluster, cores, wal_depth, mailbox_max, proposals_max, reads_max, inflight_appends_max, clock_drift_max_ppm,
        leader_handovers_per_second, retain_entries, snapshots_max, snapshot_transfers_max;
    size => segment_bytes, batch_bytes_max, entry_bytes_max, log_bytes_max, uncommitted_bytes_max, mailbox_bytes_max,
        send_buffer_bytes_max, append_bytes_max, inflight_bytes_max, retain_bytes, apply_bytes_max;
    size::<usize> => apply_stack_bytes;
    duration => connect_timeout, busy_poll, election_timeout_min, election_timeout_max, heartbeat_interval, proposal_timeout,
        snapshot_timeout, engine_open_timeout, engine_close_timeout;
    boolean => pin, leases, replay_on_open, start_closed, external_listener;
    optional(size::<u64>) => retain_bytes_per_core, wal_index_bytes_max;
    optional(count::<u16>) => placement_cores;
    optional(duration) => engine_stall_timeout;
    listen_address => listen;
    thread_count => apply_threads;
    count => apply_threads_max;
    io_driver => io_driver;
    list(|path| Ok(path.to_owned())) => wal_dirs;
    choice([("sync", Durability::Sync), ("none", Durability::None)]) => durability;
    choice([("adaptive", WriteMode::Adaptive), ("dsync", WriteMode::Dsync), ("linked_sync", WriteMode::LinkedSync)]) => write_mode;
});

fields!(fn set_own(Options) {
    nodes => peers;
    tls_mode => tls_mode;
});

shared_fields!(fn set_cluster(ClusterConfig) {
    count => replicas, application_version;
    duration => policy_interval, slow_after;
    boolean => adopt_data;
    nodes => initial_nodes;
    list(host_port) => join_hosts;
    optional(|text| text.parse().map_err(|_| "the identity that the cluster's status shows".to_owned())) => identity;
});

shared_fields!(fn set_shared(SharedSettings) {
    count => sessions_max;
});

fields!(fn set_partitions(raftyard_cluster::PartitionConfig) {
    duration => request_timeout, merge_timeout, poll_interval, sync_interval;
    count => sessions_max;
    boolean => may_bootstrap;
    choice([("index", ReadMode::Index), ("lease", ReadMode::Lease), ("follower", ReadMode::Follower)]) => read_mode;
});

fields!(fn set_group(GroupOptions) {
    optional(size) => retain_bytes;
    optional(count) => retain_entries;
    boolean => compact_by_hand, witness;
    count => election_priority;
});

pub(crate) fn set_option(options: &mut Options, name: &str, text: &str) -> Result<()> {
    // The error of this option must not show the value.
    if normalize(name) == "admin_token" {
        options.admin =
            Admin::with_token(text).map_err(|error| Error::option(format!("admin_token is invalid: {error}")))?;
        return Ok(());
    }
    assign("an option of a node or a cluster", name, text, |name, text| {
        let config = &mut options.cluster;
        let field = if name == "join" { "join_hosts" } else { name };
        if set_cluster(config, field, text)?
            || set_partitions(&mut config.partitions, name.trim_start_matches("partitions."), text)?
        {
            options.cluster_option = Some(name.to_owned());
            return Ok(true);
        }
        Ok(set_node(&mut options.builder, name, text)? || set_own(options, name, text)?)
    })
}

pub(crate) fn set_group_option(options: &mut GroupOptions, name: &str, text: &str) -> Result<()> {
    assign("an option of a group", name, text, |name, text| set_group(options, name, text))
}

pub(crate) fn set_shared_option(settings: &mut SharedSettings, name: &str, text: &str) -> Result<()> {
    assign("a shared setting of a cluster", name, text, |name, text| set_shared(settings, name, text))
}

/// Parses a list such as `1=10.0.0.1:7000/east, 2=10.0.0.2:7000`.
pub(crate) fn nodes(text: &str) -> Parsed<Vec<NodeSpec>> {
    let nodes = list(|entry| {
        let parts = entry.split_once('=').and_then(|(id, rest)| Some((count(id).ok().filter(|id| *id > 0)?, rest)));
        let (id, rest) =
            parts.ok_or("a list of ID=HOST:PORT with ids above 0, such as 1=10.0.0.1:7000,2=10.0.0.2:7000")?;
        let (address, zone) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(NodeSpec::at(NodeId(id), host_port(address)?).in_zone(zone.trim()))
    })(text)?;
    let ids: std::collections::BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
    if ids.len() == nodes.len() { Ok(nodes) } else { Err("a list that has each node id only once".to_owned()) }
}

fn assign(kind: &str, name: &str, text: &str, set: impl FnOnce(&str, &str) -> Parsed<bool>) -> Result<()> {
    match set(&normalize(name), text) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::option(format!("{name:?} is not {kind}; docs/configuration.md lists the names"))),
        Err(allowed) => Err(Error::option(format!("{} is {text:?}, but must be {allowed}", normalize(name)))),
    }
}

fn normalize(word: &str) -> String {
    value::bare(word).to_ascii_lowercase().replace('-', "_")
}

fn number<N: TryFrom<u64>>(unit: Unit, text: &str, allowed: &str) -> Parsed<N> {
    N::try_from(unit.parse(text).ok_or(allowed)?).map_err(|_| format!("below {}", 1_u128 << (8 * size_of::<N>())))
}

fn count<N: TryFrom<u64>>(text: &str) -> Parsed<N> {
    number(Unit::Count, text, "a whole number that is not negative")
}

fn size<N: TryFrom<u64>>(text: &str) -> Parsed<N> {
    number(Unit::Bytes, text, "a size, such as 4096 or 64MiB")
}

/// A number other than 0 needs a unit, because the names of the settings do not imply one.
fn duration(text: &str) -> Parsed<Duration> {
    let has_unit = text.contains(char::is_alphabetic);
    let microseconds = Unit::Microseconds.parse(text).filter(|number| has_unit || *number == 0);
    microseconds
        .map(Duration::from_micros)
        .ok_or_else(|| "a number with a unit, such as 50us, 250ms, 10s or 5m".to_owned())
}

fn boolean(text: &str) -> Parsed<bool> {
    value::boolean(text).ok_or_else(|| "true or false".to_owned())
}

fn thread_count(text: &str) -> Parsed<usize> {
    Unit::Count.parse_in(text, &(1..=4096)).map_err(|allowed| allowed + "; callbacks cannot run on a core")
}

fn io_driver(text: &str) -> Parsed<IoDriver> {
    text.parse().map_err(|_| IoDriver::NAMES.to_owned())
}

fn tls_mode(text: &str) -> Parsed<Option<TlsMode>> {
    choice([("require", TlsMode::Require), ("prefer", TlsMode::Prefer), ("allow", TlsMode::Allow)])(text).map(Some)
}

fn optional<T>(parse: impl Fn(&str) -> Parsed<T>) -> impl Fn(&str) -> Parsed<Option<T>> {
    move |text| match normalize(text).as_str() {
        "none" => Ok(None),
        _ => parse(value::bare(text)).map(Some).map_err(|allowed| allowed + ", or none"),
    }
}

fn list<T>(parse: impl Fn(&str) -> Parsed<T>) -> impl Fn(&str) -> Parsed<Vec<T>> {
    move |text| value::entries(text).map(&parse).collect()
}

fn choice<T: Copy, const N: usize>(choices: [(&str, T); N]) -> impl Fn(&str) -> Parsed<T> {
    move |text| {
        let chosen = choices.iter().find(|(name, _)| name.replace('_', "") == normalize(text).replace('_', ""));
        chosen.map(|(_, value)| *value).ok_or_else(|| format!("one of {}", choices.map(|(name, _)| name).join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_setting_has_an_option_or_its_own_function() {
        let options = &mut Options::new(raftyard_node::Node::builder(NodeId(1), "unused"));
        let rows = include_str!("../../../docs/configuration.md")
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split_once("` | `"));
        let is_unknown = |result: Result<()>| result.is_err_and(|error| error.message.contains("lists the names"));
        let mut missing: Vec<_> = rows.map(|(name, _)| name).collect();
        missing.retain(|name| {
            is_unknown(set_option(options, name, ""))
                && is_unknown(set_group_option(&mut GroupOptions::default(), name, ""))
        });
        missing.sort_unstable();
        assert_eq!(missing, ["data_dir", "initial_splits", "node", "partitions", "resolver", "tls", "trace"]);
    }
}
