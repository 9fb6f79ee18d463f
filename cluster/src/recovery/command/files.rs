//! The files that the operator copies between the steps of a recovery.

use crate::recovery::{seal, unseal};
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::files::{private_file, sync_parent};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;
use std::{fmt, fs};

pub(super) trait Contents: Serialize + DeserializeOwned {
    /// Names the file in errors, and is part of its checksum.
    const KIND: &'static str;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Inspection {
    pub(super) node: SurvivingNode,
    pub(super) catalog: Option<OldCatalog>,
    pub(super) survivor: Bytes,
}

/// The newest state of the old catalog that one survivor has seen.
#[derive(Serialize, Deserialize)]
pub(super) struct OldCatalog {
    pub(super) version: u64,
    pub(super) replicas: usize,
    pub(super) nodes: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PlanFile {
    pub(super) nodes: Vec<SurvivingNode>,
    /// The nodes of the old cluster for which the operator has passed no file.
    pub(super) lost_nodes: Vec<NodeId>,
    pub(super) replicas: usize,
    pub(super) plan: Bytes,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SurvivingNode {
    pub(super) old_id: NodeId,
    pub(super) new_id: NodeId,
    pub(super) address: String,
    pub(super) zone: String,
    pub(super) has_log: bool,
}

impl Contents for Inspection {
    const KIND: &'static str = "output of inspect";
}

impl Contents for PlanFile {
    const KIND: &'static str = "output of plan";
}

impl SurvivingNode {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "old_id": self.old_id.0,
            "new_id": self.new_id.0,
            "address": self.address,
            "zone": self.zone,
            "has_log": self.has_log,
        })
    }
}

impl fmt::Display for SurvivingNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node {} becomes node {} at {}", self.old_id, self.new_id, self.address)?;
        if !self.zone.is_empty() {
            write!(f, " in zone {:?}", self.zone)?;
        }
        Ok(())
    }
}

pub(super) fn read<T: Contents>(path: &Path) -> Result<T, String> {
    let bytes = fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let (contents, (), ()) = unseal(T::KIND, &bytes).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(contents)
}

/// Never replaces a different file, because that may be a plan which some nodes have already applied.
pub(super) fn write<T: Contents>(path: &Path, contents: &T) -> Result<(), String> {
    let bytes = seal(T::KIND, contents, (&(), &()));
    let has_same_length = fs::metadata(path).is_ok_and(|existing| existing.len() == bytes.len() as u64);
    if has_same_length && fs::read(path).is_ok_and(|existing| existing == bytes) {
        return Ok(());
    }

    create(path, &bytes).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => format!("{} already exists; delete it, or choose another name", path.display()),
        _ => format!("cannot write {}: {error}", path.display()),
    })
}

fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = private_file().create_new(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    sync_parent(path)
}
