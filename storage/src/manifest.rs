//! The manifest of a data directory, which names the node that owns the directory and lists its logs.
//!
//! This module encodes the manifest and replaces it atomically. A node calls it during startup, before its cores run.
//!
//! On a node's first startup, the manifest is written last, after every log in it has been opened once. Until it is
//! durable, the node records nothing and connects to no peer. A crash before that point leaves empty logs and no
//! manifest, and the next startup treats those logs as new. Once the manifest is durable, every log that it lists must
//! exist ([`crate::wal::WalConfig::initialised`]).

use crate::aligned::AlignedBuf;
use crate::atomic_file;
use crate::format::field::{Fields, checksum_around, is_zero, put};
use crate::format::{FORMAT_VERSION, FORMAT_VERSION_OLDEST, StoreId, Writer};
use crate::io::{BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoError, IoOp, WalId};
use raftyard_raft::NodeId;
use std::fmt;

/// The magic number at the start of a manifest.
pub const MANIFEST_MAGIC: [u8; 8] = *b"RYMANIFS";
const CHECKSUM_AT: usize = 12;
const FLAGS_AT: usize = 52;
const WRITER_AT: usize = 56;
const WALS_AT: usize = 64;
const FLAG_FORGETFUL: u32 = 1;
const FLAG_UNSETTLED: u32 = 2;
const FLAG_COPIED: u32 = 4;

/// Identifies a cluster. Nodes of different clusters reject each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The file that identifies a data directory and lists its logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The node that owns the directory.
    pub node: NodeId,
    /// The node's cluster.
    pub cluster: ClusterId,
    /// A random id, generated with the manifest. A wiped directory gets a new id, so the peers reject it.
    pub store: StoreId,
    /// The node's logs, one per core. There are between 1 and [`Manifest::WALS_MAX`].
    pub wals: Vec<WalId>,
    /// Whether the node may have lost replicas, because a log lost batches and the affected groups are unknown. Such a
    /// node gets new replicas only by joining groups under new replica ids.
    pub forgetful: bool,
    /// Whether a change to the number of logs is in progress ([`redistribute`](crate::redistribute)).
    pub unsettled: bool,
}

/// The reason why a manifest cannot be read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// An I/O operation failed.
    #[error("{file}: {error}")]
    Io {
        /// The file.
        file: FilePath,
        /// The error from the operating system.
        error: IoError,
    },
    /// The manifest is corrupt.
    #[error(
        "manifest: the file is corrupt; restore a copy of this node's manifest, or start the node with an empty data \
         directory and a new node id"
    )]
    Damaged,
    /// The manifest has an unsupported format version.
    #[error(
        "manifest: format version {version} was written by {writer}, but {this} reads only versions \
         {FORMAT_VERSION_OLDEST} to {FORMAT_VERSION}; run {writer} or later", this = Writer::this()
    )]
    UnknownVersion {
        /// The version found.
        version: u16,
        /// The version of the program that wrote the manifest.
        writer: Writer,
    },
    /// The number of write-ahead logs is out of range.
    #[error("{count} logs: the number of write-ahead logs must be between 1 and {max}", max = Manifest::WALS_MAX)]
    WalCount {
        /// The rejected number.
        count: usize,
    },
    /// A manifest already exists.
    #[error("manifest: the file already exists, so this data directory already belongs to a node")]
    Exists,
}

impl From<atomic_file::FileError> for ManifestError {
    fn from(atomic_file::FileError { file, error }: atomic_file::FileError) -> ManifestError {
        ManifestError::Io { file, error }
    }
}

impl Manifest {
    /// The maximum number of logs per node.
    pub const WALS_MAX: usize = 1024;

    /// Reads the manifest and fsyncs its directory entry. Returns `None` if the directory has no manifest. This call
    /// blocks.
    ///
    /// # Errors
    /// Returns a [`ManifestError`] if the manifest is unreadable or corrupt.
    pub fn load(disk: &mut dyn Disk) -> Result<Option<Manifest>, ManifestError> {
        let found = Manifest::read(disk)?;
        if found.is_some() {
            // The process that wrote the manifest may have been killed before it fsynced the directory. If the node
            // served with a directory entry that is not durable, a power failure could leave it with logs but no
            // manifest.
            atomic_file::execute(disk, atomic_file::path(FileName::Manifest), IoOp::SyncDirectory(Directory::Root))?;
        }
        Ok(found)
    }

    /// Like [`Manifest::load`], but without the fsync, for read-only tools.
    ///
    /// # Errors
    /// The same as for [`Manifest::load`].
    pub fn read(disk: &mut dyn Disk) -> Result<Option<Manifest>, ManifestError> {
        let Some(block) = Self::read_block(disk)? else { return Ok(None) };
        Manifest::decode(&block).map(Some)
    }

    /// Returns whether the manifest states that all copies of groups are complete and count as moved in
    /// ([`Manifest::replace_copied`]).
    pub(crate) fn has_committed_copies(disk: &mut dyn Disk) -> Result<bool, ManifestError> {
        let Some(block) = Self::read_block(disk)? else { return Ok(false) };
        Manifest::decode(&block)?;
        Ok(flags(&block) & FLAG_COPIED != 0)
    }

    fn read_block(disk: &mut dyn Disk) -> Result<Option<AlignedBuf>, ManifestError> {
        match atomic_file::read(disk, FileName::Manifest)? {
            Some((_, len)) if len != BLOCK_BYTES as u64 => Err(ManifestError::Damaged),
            found => Ok(found.map(|(block, _)| block)),
        }
    }

    /// Writes the first manifest of a directory, atomically and durably. Every log in the manifest must already have
    /// been opened. This call blocks.
    ///
    /// # Errors
    /// Returns a [`ManifestError`] if a manifest already exists or the disk fails. The call can be retried after a disk
    /// error.
    pub fn create(&self, disk: &mut dyn Disk) -> Result<(), ManifestError> {
        if self.wals.is_empty() || self.wals.len() > Self::WALS_MAX {
            return Err(ManifestError::WalCount { count: self.wals.len() });
        }
        let names = atomic_file::list(disk, FileName::Manifest)?;
        if names.iter().any(|(name, _)| *name == FileName::Manifest) {
            return Err(ManifestError::Exists);
        }
        self.write(disk, &names, 0)
    }

    /// Replaces the existing manifest, atomically and durably. This call blocks.
    ///
    /// # Errors
    /// Returns a [`ManifestError`] if the disk fails. The call can be retried.
    pub fn replace(&self, disk: &mut dyn Disk) -> Result<(), ManifestError> {
        self.replace_with(disk, 0)
    }

    /// Replaces the manifest and commits all copies: every copy of a group in the listed logs now counts as moved in.
    /// All copies must be complete and durable. The next manifest clears this flag.
    pub(crate) fn replace_copied(&self, disk: &mut dyn Disk) -> Result<(), ManifestError> {
        self.replace_with(disk, FLAG_COPIED)
    }

    fn replace_with(&self, disk: &mut dyn Disk, more: u32) -> Result<(), ManifestError> {
        let names = atomic_file::list(disk, FileName::Manifest)?;
        self.write(disk, &names, more)
    }

    fn write(&self, disk: &mut dyn Disk, names: &[(FileName, u64)], more: u32) -> Result<(), ManifestError> {
        let mut block = AlignedBuf::zeroed(BLOCK_BYTES);
        self.encode(&mut block, more);
        Ok(atomic_file::replace(disk, names, FileName::ManifestNew, FileName::Manifest, block)?)
    }

    fn encode(&self, block: &mut [u8], more: u32) {
        put(block, 0, MANIFEST_MAGIC);
        put(block, 8, FORMAT_VERSION.to_le_bytes());
        put(block, 16, self.node.0.to_le_bytes());
        put(block, 24, self.cluster.0.to_le_bytes());
        put(block, 32, self.store.0.to_le_bytes());
        put(block, 48, u32::try_from(self.wals.len()).expect("at most WALS_MAX logs").to_le_bytes());
        let flag = |is: bool, flag| if is { flag } else { 0 };
        let flags = flag(self.forgetful, FLAG_FORGETFUL) | flag(self.unsettled, FLAG_UNSETTLED) | more;
        put(block, FLAGS_AT, flags.to_le_bytes());
        put(block, WRITER_AT, Writer::this().bytes());
        for (place, wal) in self.wals.iter().enumerate() {
            put(block, WALS_AT + 2 * place, wal.0.to_le_bytes());
        }
        let checksum = checksum_around(0, block, CHECKSUM_AT);
        put(block, CHECKSUM_AT, checksum.to_le_bytes());
    }

    /// Decodes a manifest.
    ///
    /// # Errors
    /// Returns [`ManifestError::Damaged`] or [`ManifestError::UnknownVersion`].
    pub fn decode(block: &[u8]) -> Result<Manifest, ManifestError> {
        if block.len() != BLOCK_BYTES || !block.starts_with(&MANIFEST_MAGIC) {
            return Err(ManifestError::Damaged);
        }
        let mut fields = Fields::new(&block[MANIFEST_MAGIC.len()..]);
        let version = fields.u16().ok_or(ManifestError::Damaged)?;
        let reserved = fields.u16().ok_or(ManifestError::Damaged)?;
        if fields.u32() != Some(checksum_around(0, block, CHECKSUM_AT)) {
            return Err(ManifestError::Damaged);
        }
        if !(FORMAT_VERSION_OLDEST..=FORMAT_VERSION).contains(&version) {
            let writer = block[WRITER_AT..].first_chunk().map_or_else(Writer::default, |b| Writer::from_bytes(*b));
            return Err(ManifestError::UnknownVersion { version, writer });
        }
        let manifest = Self::decode_body(&mut fields, version).ok_or(ManifestError::Damaged)?;
        let rest = &block[WALS_AT + 2 * manifest.wals.len()..];
        if reserved == 0 && is_zero(rest) { Ok(manifest) } else { Err(ManifestError::Damaged) }
    }

    fn decode_body(fields: &mut Fields<'_>, version: u16) -> Option<Manifest> {
        let node = NodeId(fields.u64()?);
        let cluster = ClusterId(fields.u64()?);
        let store = StoreId(fields.u128()?);
        let count = fields.u32()? as usize;
        let flags = fields.u32()?;
        let writer = Writer::read(fields)?;
        if flags & !(FLAG_FORGETFUL | FLAG_UNSETTLED | FLAG_COPIED) != 0
            || flags & (FLAG_UNSETTLED | FLAG_COPIED) == FLAG_COPIED
            || (version == 1 && (flags != 0 || writer != Writer::default()))
        {
            return None;
        }
        if !(1..=Self::WALS_MAX).contains(&count) {
            return None;
        }
        let wals = (0..count).map(|_| fields.u16().map(WalId)).collect::<Option<Vec<WalId>>>()?;
        let (forgetful, unsettled) = (flags & FLAG_FORGETFUL != 0, flags & FLAG_UNSETTLED != 0);
        Some(Manifest { node, cluster, store, wals, forgetful, unsettled })
    }
}

const _: () = assert!(WALS_AT + 2 * Manifest::WALS_MAX <= BLOCK_BYTES, "a manifest is one block");

fn flags(block: &[u8]) -> u32 {
    block[FLAGS_AT..].first_chunk().map_or(0, |flags| u32::from_le_bytes(*flags))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;

    fn manifest() -> Manifest {
        Manifest {
            node: NodeId(7),
            cluster: ClusterId(9),
            store: StoreId(1 << 100),
            wals: vec![WalId(0), WalId(1)],
            forgetful: false,
            unsettled: false,
        }
    }

    #[test]
    fn manifest_is_created_atomically() {
        let mut seen = [false; 2];
        for operation in 0..8 {
            for seed in 0..64u64 {
                let mut disk = SimDisk::new();
                disk.inject_fault(crate::sim::FaultTarget::Any, operation, 5);
                let created = manifest().create(&mut disk).is_ok();
                disk.clear_faults();
                let mut coins = seed;
                disk.crash(&mut || {
                    coins = coins.rotate_right(1);
                    coins
                });
                let loaded = Manifest::load(&mut disk).unwrap();
                assert!(loaded.is_none() || loaded == Some(manifest()));
                assert!(loaded.is_some() || !created, "a manifest that was created is there");
                seen[usize::from(loaded.is_some())] = true;
                if loaded.is_none() {
                    manifest().create(&mut disk).unwrap();
                }
                assert_eq!(manifest().create(&mut disk), Err(ManifestError::Exists));
            }
        }
        assert_eq!(seen, [true; 2]);
    }

    #[test]
    fn reserved_and_unused_fields_must_be_zero() {
        let mut written = AlignedBuf::zeroed(BLOCK_BYTES);
        manifest().encode(&mut written, 0);
        assert_eq!(Manifest::decode(&written), Ok(manifest()));
        for at in [10, 53, WALS_AT - 1, WALS_AT + 4, BLOCK_BYTES - 1] {
            let mut block = written.to_vec();
            block[at] = 1;
            let checksum = checksum_around(0, &block, CHECKSUM_AT);
            put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
            assert_eq!(Manifest::decode(&block), Err(ManifestError::Damaged), "byte {at}");
        }
    }

    /// A process is killed between the rename and the directory's fsync, and the power fails after the next startup.
    #[test]
    fn loaded_manifest_survives_a_power_failure() {
        let mut disk = SimDisk::new();
        disk.inject_fault(crate::sim::FaultTarget::SyncDirectory, 0, 5);
        assert!(manifest().create(&mut disk).is_err(), "the start ends before the directory is synced");
        disk.kill(&mut || 0);
        assert_eq!(Manifest::load(&mut disk), Ok(Some(manifest())));
        disk.crash(&mut || 0);
        assert_eq!(Manifest::load(&mut disk), Ok(Some(manifest())));
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        let mut disk = SimDisk::new();
        manifest().create(&mut disk).unwrap();
        let path = atomic_file::path(FileName::Manifest);
        for bit in 0..BLOCK_BYTES * 8 {
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert_eq!(Manifest::load(&mut disk), Err(ManifestError::Damaged));
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        }
        for _ in 0..BLOCK_BYTES {
            disk.damage(path, |bytes| bytes.truncate(bytes.len() - 1));
            assert_eq!(Manifest::load(&mut disk), Err(ManifestError::Damaged));
        }
    }
}
