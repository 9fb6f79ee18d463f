//! Bit rot: silently corrupts batches of a node's log that a later batch proves to have been durable. The newest batches are left
//! alone, because no log could distinguish their corruption from a torn write.

use crate::world::World;
use raftyard_raft::{DiskLoss, EntryKind, GroupId};
use raftyard_storage::format::batch::{Batch, claimed_bytes, decode};
use raftyard_storage::format::record::{Record, decode_all};
use raftyard_storage::format::segment::{BATCHES_OFFSET, decode_header};
use raftyard_storage::io::{BLOCK_BYTES, Directory, FileName, FilePath, WalId};
use raftyard_storage::sim::{SECTOR_BYTES, SimDisk};

/// One batch on a disk.
#[derive(Clone, Debug)]
struct BatchLocation {
    file: FilePath,
    start: usize,
    end: usize,
    sequence: u64,
    /// The groups that have entries in this batch.
    groups: Vec<GroupId>,
    /// The groups that have a configuration entry in this batch.
    changes: Vec<GroupId>,
}

impl World {
    /// Corrupts part of a node's log, if its groups can survive the loss. At most one node per schedule is corrupted, because
    /// corruption may be detected late.
    pub(crate) fn corrupt_log(&mut self, node: usize) {
        if !self.may_corrupt(node) {
            return;
        }
        let wal = WalId(self.rng.below(u64::from(self.nodes[node].options.cores)) as u16);
        let Some((batches, proved)) = batches(&self.nodes[node].disk, wal) else { return };
        let sealed: Vec<usize> = (0..batches.len()).filter(|&position| batches[position].sequence <= proved).collect();
        let Some(position) = self.rng.pick(&sealed) else { return };
        self.nodes[node].corrupted = true;
        let (end, class) = match self.rng.below(10) {
            0..2 if position + 1 < sealed.len() => (position + 2, "several batches corrupted"),
            2 => (sealed.len(), "log tail corrupted"),
            _ => (position + 1, "batch corrupted"),
        };
        self.coverage.record(class);
        for batch in &batches[position..end] {
            // A node does not start on a disk with many unreadable sectors, so use that fault only for short ranges.
            let kind = self.rng.below(if end - position > 2 { 4 } else { 5 });
            self.corrupt_batch(node, batch, kind);
        }
        // The corruption is usually detected at the next start.
        if self.rng.chance(70) {
            let power = self.rng.chance(50);
            self.crash(node, power);
        }
    }

    fn may_corrupt(&self, node: usize) -> bool {
        let another = self.nodes.iter().enumerate().any(|(other, known)| other != node && known.corrupted);
        // If the log lost the record of a removal, it would need state machine data that has been deleted.
        let has_deleted_data = self.shape.machines.durable && self.nodes[node].deleted;
        !another && !has_deleted_data && !self.nodes[node].lost && self.can_lose(node)
    }

    /// Corrupts the last batch with entries of a group on a node, if the group can survive the loss. Sometimes also corrupts the
    /// next batch, which records the groups of the previous batch. Returns whether it corrupted anything.
    pub(crate) fn corrupt_last_entries(&mut self, node: usize, group: GroupId) -> bool {
        self.corrupt_last_batch(node, group, |batch| &batch.groups)
    }

    /// Like `corrupt_last_entries`, for the last batch that changes the group's members.
    pub(crate) fn corrupt_last_configuration(&mut self, node: usize, group: GroupId) -> bool {
        self.corrupt_last_batch(node, group, |batch| &batch.changes)
    }

    fn corrupt_last_batch(&mut self, node: usize, group: GroupId, of: fn(&BatchLocation) -> &[GroupId]) -> bool {
        if !self.may_corrupt(node) {
            return false;
        }
        let wal = self.nodes[node].core.as_ref().map_or(WalId(0), |cores| WalId(cores.core_of(group).0));
        let Some((batches, proved)) = batches(&self.nodes[node].disk, wal) else { return false };
        let Some(position) = batches.iter().rposition(|position| of(position).contains(&group)) else { return false };
        let is_proved = |position: usize| batches.get(position).is_some_and(|batch| batch.sequence <= proved);
        if !is_proved(position) {
            return false;
        }
        self.nodes[node].corrupted = true;
        let many = is_proved(position + 1) && self.rng.chance(50);
        self.coverage.record(if many { "several batches corrupted" } else { "batch corrupted" });
        for batch in &batches[position..position + 1 + usize::from(many)] {
            let kind = self.rng.below(5);
            self.corrupt_batch(node, batch, kind);
        }
        true
    }

    fn corrupt_batch(&mut self, node: usize, batch: &BatchLocation, kind: u64) {
        let &BatchLocation { file, start, end, sequence, .. } = batch;
        let (at, other) = (self.rng.below((end - start) as u64) as usize, self.rng.next_u64());
        self.log(|_| format!("node {}: batch {sequence} in {file} is corrupted (kind {kind})", node + 1));
        if kind == 4 {
            self.coverage.record("sector unreadable");
            return self.nodes[node].disk.make_unreadable(file, (start + at) as u64, 1);
        }
        self.nodes[node].disk.damage(file, |bytes| match kind {
            0 => bytes[start + at] ^= 1 << (other % 8),
            1 => {
                let sector = start + at / SECTOR_BYTES * SECTOR_BYTES;
                // A sector of padding may be zeroes already.
                bytes[sector..sector + SECTOR_BYTES].fill(0xa5);
            }
            2 => {
                // Simulate a misdirected write.
                let from = BATCHES_OFFSET as usize + (other as usize % (bytes.len() / BLOCK_BYTES - 2)) * BLOCK_BYTES;
                let to = start + at / BLOCK_BYTES * BLOCK_BYTES;
                let block = bytes[from..from + BLOCK_BYTES].to_vec();
                bytes[to..to + BLOCK_BYTES].copy_from_slice(&block);
            }
            _ => bytes[start..end].fill(0),
        });
    }

    /// Counts the data loss restrictions of a node's replicas. A replica may be restricted only if the node's disk was corrupted
    /// or replaced.
    pub(crate) fn check_restrictions(&mut self, node: usize) -> Result<(), String> {
        let Some(core) = &self.nodes[node].core else { return Ok(()) };
        // If a crash interrupts the removal of a partition's replica, the replica really has lost its data.
        let is_checked = |raft: &&raftyard_raft::Raft| !self.has_deleted_data_of(node, raft);
        let limits: Vec<DiskLoss> = core.replicas().filter(is_checked).map(raftyard_raft::Raft::limit).collect();
        let now = limits.iter().any(|limit| matches!(limit, DiskLoss::Bound(_)));
        let amnesia = limits.contains(&DiskLoss::Amnesia);
        if (now || amnesia) && !self.nodes[node].corrupted && !self.nodes[node].lost {
            return Err(format!("node {}: a replica is restricted, although its disk is intact", node + 1));
        }
        if !std::mem::replace(&mut self.nodes[node].has_amnesia, amnesia) && amnesia {
            self.coverage.record("replica with amnesia");
        }
        let before = std::mem::replace(&mut self.nodes[node].restricted, now);
        if now && !before {
            self.coverage.record("replica restricted");
        }
        if before && !now {
            self.coverage.record("restricted replica repaired");
        }
        Ok(())
    }
}

/// Returns the groups that have entries in a batch, and the groups that have a configuration entry in it.
fn groups(version: u16, batch: &Batch<'_>) -> (Vec<GroupId>, Vec<GroupId>) {
    let (mut groups, mut changes) = (Vec::new(), Vec::new());
    let read = decode_all(version, batch.records, batch.header.record_count, |record, _, _| {
        if let Record::Group(record) = record
            && !record.entries.is_empty()
        {
            groups.push(record.group);
            if record.entries.iter().any(|entry| entry.kind == EntryKind::Configuration) {
                changes.push(record.group);
            }
        }
        Ok(())
    });
    read.expect("an intact batch is readable");
    (groups, changes)
}

/// Returns all intact batches of one of the node's logs in order, and the highest sequence number that they prove to be durable.
fn batches(disk: &SimDisk, wal: WalId) -> Option<(Vec<BatchLocation>, u64)> {
    let mut found = Vec::new();
    let mut proved = 0;
    for file in disk.paths(Directory::Wal(wal)) {
        let (FileName::Segment(_), Some(content)) = (file.name, disk.content(file)) else { continue };
        let Ok(header) = decode_header(content.get(..2 * BLOCK_BYTES)?) else { continue };
        let seed = header.checksum_seed();
        let mut start = BATCHES_OFFSET as usize;
        while let Some(block) = content.get(start..start + BLOCK_BYTES) {
            let claimed =
                claimed_bytes(block, seed, start as u64).and_then(|bytes| content.get(start..start + bytes as usize));
            match claimed.map(|bytes| (bytes.len(), decode(bytes, seed, start as u64))) {
                Some((len, Ok(batch))) => {
                    proved = proved.max(batch.header.durable_upto.0);
                    let (end, sequence) = (start + len, batch.header.sequence.0);
                    let (groups, changes) = groups(header.version, &batch);
                    found.push(BatchLocation { file, start, end, sequence, groups, changes });
                    start += len;
                }
                _ => start += BLOCK_BYTES,
            }
        }
    }
    found.sort_by_key(|position| position.sequence);
    Some((found, proved))
}
