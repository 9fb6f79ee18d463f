//! Parses the values of settings. Each error describes the allowed values.

use super::Options;
use crate::address::Ports;
use crate::credentials::Password;
use raftyard_node::NodeId;
use raftyard_node::settings::NodeConfig;
use raftyard_terminal::value::{self, Unit};
use raftyard_terminal::{password, path};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const ADDRESS_SYNTAX: &str = "host:port, such as 10.0.0.1:6379, or host:port@port to also set the replication port (default: client port + \
     10000)";
pub(super) const ZONE_BYTES_MAX: usize = 128;

pub(super) fn password(options: &mut Options, text: &str) -> Result<Password, String> {
    options.warnings.extend(password::warning(text).map(str::to_owned));
    Password::new(text).ok_or_else(|| "a password that is not empty".to_owned())
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    value::boolean(text).ok_or_else(|| "true or false".to_owned())
}

pub(super) fn number<N: TryFrom<u64> + PartialOrd + fmt::Display>(text: &str, min: N, max: N) -> Result<N, String> {
    Unit::Count.parse_in(text, &(min..=max))
}

pub(super) fn bytes<N: TryFrom<u64> + PartialOrd + fmt::Display>(text: &str, min: N, max: N) -> Result<N, String> {
    Unit::Bytes.parse_in(text, &(min..=max))
}

pub(super) fn milliseconds(text: &str) -> Result<Duration, String> {
    Unit::Milliseconds.parse_in(text, &(1..=NodeConfig::DURATION_MAX.as_millis() as u64)).map(Duration::from_millis)
}

pub(super) fn peers(list: &str) -> Result<BTreeMap<NodeId, Ports>, String> {
    const LIST: &str = "a list such as 1=10.0.0.1:6379,2=10.0.0.2:6379";
    let mut peers = BTreeMap::new();
    for entry in value::entries(list) {
        let allowed = || format!("{LIST}, but {entry:?} is not of the form ID={ADDRESS_SYNTAX}");
        let (id, ports) = entry.split_once('=').ok_or_else(allowed)?;
        let id = id.trim().parse().ok().filter(|id| *id > 0).map(NodeId).ok_or_else(allowed)?;
        let ports = ports.trim().parse().map_err(|_| allowed())?;
        if peers.insert(id, ports).is_some() {
            return Err(format!("distinct node ids, but {id} is listed twice"));
        }
    }
    if peers.is_empty() { Err(LIST.to_owned()) } else { Ok(peers) }
}

pub(super) fn path(options: &mut Options, text: &str) -> Result<PathBuf, String> {
    let path = path::resolve(text, |warning| options.warnings.push(warning))?;
    options.warnings.extend(options.current_file.as_ref().and_then(|file| path::relative_warning(&path, file)));
    Ok(path)
}

/// Rejects a relative path in a file if the node's data is next to that file and not in the working directory. A single
/// node would otherwise start empty.
pub(super) fn data_dir(options: &mut Options, text: &str) -> Result<PathBuf, String> {
    let path = path(options, text)?;
    let has_node = |directory: &PathBuf| directory.join("cluster.json").exists();
    let next_to_file = options.current_file.as_ref().and_then(|file| Some(file.parent()?.join(&path)));

    match next_to_file.filter(|directory| has_node(directory) && !has_node(&path)) {
        Some(found) => {
            Err(format!("an absolute path, because the node's data is in {found:?} and not in the working directory"))
        }
        None => Ok(path),
    }
}

pub(super) fn paths(options: &mut Options, list: &str) -> Result<Vec<PathBuf>, String> {
    let literal = Vec::from_iter(list.split(',').map(str::trim).filter(|entry| !entry.is_empty()));
    let exists = literal.iter().all(|entry| Path::new(entry).exists());
    let entries = if exists { literal } else { value::entries(list).collect() };
    entries.into_iter().map(|entry| path(options, entry)).collect()
}

pub(super) fn password_file(options: &mut Options, text: &str) -> Result<Password, String> {
    optional_password_file(options, text)?.ok_or_else(|| password::EXPECTED_FILE.to_owned())
}

pub(super) fn optional_password_file(options: &mut Options, text: &str) -> Result<Option<Password>, String> {
    let path = path(options, text)?;
    Ok(Password::new(&password::read(&path, |warning| options.warnings.push(warning.to_owned()))?))
}
