//! The snapshot format: a version byte followed by records. Numbers are little-endian.
//!
//! | record | 2 bytes | 8 bytes | two lengths of 4 bytes, then the data |
//! |---|---|---|---|
//! | string, or token of a watched key | its bucket | when it expires | key and value |
//! | hash | its bucket + `0x4000` | when it expires | key, and no value |
//! | field of the last hash | `0xfffe` | its rank | name and value |
//! | the group is giving slots | `0xfffd` | the first frozen slot, plus the first served slot times 2^16 | none |
//! | the group is receiving slots | `0xfffc` | the first slot that it does not serve | none |
//! | staged chunk of a receiving group | `0xfffb` | its attempt | no name, and the chunk's data |
//! | the freeze of a giving group | `0xfffa` | its id | none |
//! | the progress of a receiving group | `0xfff9` | the id of the freeze | the cursor, and no value |
//! | end | `0xffff` | the state machine's time | instead, the number of other records (8 bytes) |
//!
//! Version 1 has only strings, and version 2 adds hashes and tokens. Version 3 adds the [ownership](super::ownership)
//! during a resharding, and version 4 the freeze and the progress.
//! The lowest sufficient version is written, so that earlier releases can read it.

use super::keys::{Field, Keys, Stored, Time, Value, WATCHES};
use super::ownership::{Ownership, Progress, Staged, State};
use super::piece::Cursor;
use super::size::Fields;
use super::{Machine, background};
use crate::reply::answer::{encode_stored, value};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use raftyard_node::StateMachine;
use raftyard_node::machine::{Base, Checksum, SnapshotSink, SnapshotSource};
use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

const VERSION_OF_STRINGS: u8 = 1;
pub(super) const VERSION_OF_HASHES: u8 = 2;
const VERSION_OF_OWNERSHIP: u8 = 3;
const VERSION: u8 = 4;
const HASH: u16 = 0x4000;
const PROGRESS: u16 = 0xfff9;
const FREEZE: u16 = 0xfffa;
const STAGED: u16 = 0xfffb;
const RECEIVING: u16 = 0xfffc;
const GIVING: u16 = 0xfffd;
const FIELD: u16 = 0xfffe;
const END: u16 = 0xffff;
const HEAD_BYTES: usize = 18;
const _: () = assert!(WATCHES < HASH as usize);

/// A point-in-time copy of a state machine that is being serialized.
pub(super) struct SnapshotReader {
    keys: Keys,
    /// The bucket and position at which to resume.
    bucket: usize,
    position: u32,
    /// The size of the keys in that bucket before the position.
    bucket_bytes: usize,
    /// The hashes to write before resuming, in reverse order.
    hashes: Vec<Hash>,
    /// The staged chunks that are still to be written, in reverse order.
    staged: Staged,
    chunk: Chunk,
    /// Whether fields are written with their ranks, which differ between replicas.
    with_ranks: bool,
    ended: bool,
}

/// A hash that may span many chunks.
struct Hash {
    bucket: u16,
    key: Box<[u8]>,
    expires: Time,
    fields: Arc<Fields>,
    position: u32,
}

struct Chunk {
    bytes: BytesMut,
    /// The number of records in all chunks so far.
    records: u64,
}

impl Chunk {
    fn put(&mut self, kind: u16, number: u64, name: &[u8], value: &[u8]) {
        self.bytes.put_u16_le(kind);
        self.bytes.put_u64_le(number);
        self.bytes.put_u32_le(u32::try_from(name.len()).expect("a key is smaller"));
        self.bytes.put_u32_le(u32::try_from(value.len()).expect("a value is smaller"));
        self.bytes.put_slice(name);
        self.bytes.put_slice(value);
        self.records += 1;
    }
}

impl SnapshotReader {
    pub(super) fn of(machine: &Machine) -> SnapshotReader {
        let mut reader = SnapshotReader::new(&machine.keys);
        let (kind, number) = match &machine.ownership.state {
            State::Whole => return reader,
            State::Giving { frozen } => (GIVING, u64::from(frozen.start) | u64::from(frozen.end) << 16),
            State::Receiving { served_end, staged } => {
                reader.staged = Staged { chunks: staged.chunks.iter().rev().cloned().collect(), ..*staged };
                (RECEIVING, u64::from(*served_end))
            }
        };
        let Ownership { freeze_id, progress, .. } = machine.ownership;
        reader.chunk.bytes[0] = if freeze_id.is_some() || progress.is_some() { VERSION } else { VERSION_OF_OWNERSHIP };
        reader.chunk.put(kind, number, &[], &[]);
        if let Some(freeze_id) = freeze_id {
            reader.chunk.put(FREEZE, freeze_id, &[], &[]);
        }
        if let Some(Progress { freeze_id, next }) = progress {
            reader.chunk.put(PROGRESS, freeze_id, &next.encode(), &[]);
        }
        reader
    }

    pub(super) fn new(keys: &Keys) -> SnapshotReader {
        let version = if keys.has_only_strings() { VERSION_OF_STRINGS } else { VERSION_OF_HASHES };
        let chunk = Chunk { bytes: BytesMut::from(&[version][..]), records: 0 };
        SnapshotReader {
            keys: keys.view(),
            bucket: 0,
            position: 0,
            bucket_bytes: 0,
            hashes: Vec::new(),
            staged: Staged::default(),
            chunk,
            with_ranks: true,
            ended: false,
        }
    }

    fn put_keys(&mut self, bytes_max: usize) {
        let bucket = self.bucket as u16;
        let next = self.keys.buckets[self.bucket].scan(self.position, |key, stored| {
            let expires = stored.expires;
            self.bucket_bytes += stored.size(key);
            match &stored.value {
                Value::String(string) => self.chunk.put(bucket, expires, key, value(string)),
                Value::Hash(fields) => {
                    self.hashes.push(Hash {
                        bucket,
                        key: key.into(),
                        expires,
                        fields: Arc::clone(fields),
                        position: 0,
                    });
                }
            }
            self.hashes.is_empty() && self.chunk.bytes.len() < bytes_max
        });
        self.position = next.unwrap_or(0);
        if next.is_none() {
            // Release the bucket, so that the state machine no longer has to copy its nodes before a change.
            let bytes = std::mem::take(&mut self.bucket_bytes);
            background::free(std::mem::take(&mut self.keys.buckets[self.bucket]), bytes);
            self.bucket += 1;
        }
    }

    fn put_fields(&mut self, hash: Hash, bytes_max: usize) {
        if hash.position == 0 {
            self.chunk.put(HASH | hash.bucket, hash.expires, &hash.key, &[]);
        }
        let next = hash.fields.scan(hash.position, |name, field| {
            self.chunk.put(FIELD, if self.with_ranks { field.rank } else { 0 }, name, value(&field.value));
            self.chunk.bytes.len() < bytes_max
        });
        self.hashes.extend(next.map(|position| Hash { position, ..hash }));
    }
}

impl SnapshotSource for SnapshotReader {
    fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>> {
        if self.ended {
            return Ok(None);
        }
        while self.chunk.bytes.len() < bytes_max && !self.ended {
            if let Some(staged) = self.staged.chunks.pop() {
                self.chunk.put(STAGED, self.staged.attempt, &[], &staged);
            } else if let Some(hash) = self.hashes.pop() {
                self.put_fields(hash, bytes_max);
            } else if self.bucket < self.keys.buckets.len() {
                self.put_keys(bytes_max);
            } else {
                self.chunk.bytes.put_u16_le(END);
                self.chunk.bytes.put_u64_le(self.keys.now);
                self.chunk.bytes.put_u64_le(self.chunk.records);
                self.ended = true;
            }
        }
        // The next chunk is probably about as large as this one. A buffer that grows step by step is copied repeatedly.
        let length = self.chunk.bytes.len().min(bytes_max);
        let next = BytesMut::with_capacity(if self.ended { 0 } else { length + length / 8 });
        Ok(Some(std::mem::replace(&mut self.chunk.bytes, next).freeze()))
    }
}

/// Hashes the records of a snapshot, without the version byte and the ranks. Nodes of different releases compare the
/// result, so it must not change.
pub(super) fn checksum(machine: &Machine) -> Checksum {
    const STEP_BYTES: usize = 64 << 10;
    let mut records = SnapshotReader { with_ranks: false, ..SnapshotReader::of(machine) };
    records.chunk.bytes.advance(1);
    let mut hasher = Xxh3Default::new();
    Checksum::in_steps(move || match records.next(STEP_BYTES)? {
        Some(chunk) => {
            hasher.update(&chunk);
            Ok(None)
        }
        None => Ok(Some(hasher.digest())),
    })
}

/// Serializes keys in one step.
pub(super) fn encode(keys: &Keys) -> Bytes {
    SnapshotReader::new(keys).next(usize::MAX).ok().flatten().expect("the first chunk of a snapshot always exists")
}

/// The inverse of [`encode`].
pub(super) fn decode(chunks: Vec<Bytes>) -> Result<Keys> {
    let mut writer = SnapshotWriter::replacing(&Machine::new());
    chunks.into_iter().try_for_each(|chunk| writer.write(&chunk))?;
    Ok(writer.into_machine()?.keys)
}

/// A state machine that is being restored from snapshot chunks.
pub(super) struct SnapshotWriter {
    machine: Machine,
    records: u64,
    /// The hash whose fields follow. It is inserted once, because looking up a long key for each field would take too long.
    hash: Option<Hash>,
    rest: BytesMut,
    stage: Stage,
}

enum Stage {
    Start,
    Keys,
    Finished,
}

impl SnapshotWriter {
    /// Restores a state machine that takes over the group and the clock of `old`.
    pub(super) fn replacing(old: &Machine) -> SnapshotWriter {
        let machine = Machine { keys: Keys::new(), ownership: old.ownership.whole(), clock: old.clock.clone() };
        SnapshotWriter { machine, records: 0, hash: None, rest: BytesMut::new(), stage: Stage::Start }
    }

    /// Decodes the next record from the received bytes. Returns false if the record is incomplete.
    fn take(&mut self) -> Result<bool> {
        let Some(mut head) = self.rest.get(..HEAD_BYTES) else { return Ok(false) };
        let (keys, state) = (&mut self.machine.keys, &mut self.machine.ownership.state);
        let (kind, number) = (head.get_u16_le(), head.get_u64_le());
        if let Some(Hash { bucket, key, expires, fields, .. }) = self.hash.take_if(|_| kind != FIELD) {
            keys.replace(bucket.into(), &key, Some(Stored { value: Value::Hash(fields), expires }));
        }
        if kind == END {
            if head.get_u64_le() != self.records {
                return Err(corrupt("the record count in its end marker is wrong"));
            }
            self.rest.advance(HEAD_BYTES);
            keys.now = number;
            self.stage = Stage::Finished;
            return Ok(true);
        }
        let (name, value) = (head.get_u32_le() as usize, head.get_u32_le() as usize);
        let end = HEAD_BYTES + name + value;
        let Some(bytes) = self.rest.get(HEAD_BYTES..end) else { return Ok(false) };
        let (name, value) = (&bytes[..name], encode_stored(&[&bytes[name..]]));
        let bucket = usize::from(kind & !HASH);
        if kind == FIELD {
            let hash = self.hash.as_mut().ok_or_else(|| corrupt("a field record does not follow a hash record"))?;
            Arc::make_mut(&mut hash.fields).replace(name, Some(Field { value, rank: number }));
            keys.rank = keys.rank.max(number);
        } else if bucket <= WATCHES && kind & HASH != 0 {
            let (bucket, key, fields) = (kind & !HASH, name.into(), Arc::default());
            self.hash = Some(Hash { bucket, key, expires: number, fields, position: 0 });
        } else if bucket <= WATCHES {
            keys.replace(bucket, name, Some(Stored { value: Value::String(value), expires: number }));
        } else if kind == FREEZE {
            self.machine.ownership.freeze_id = Some(number);
        } else if kind == PROGRESS {
            let next = Cursor::decode(&mut &name[..]).ok_or_else(|| corrupt("a cursor is too short"))?;
            self.machine.ownership.progress = Some(Progress { freeze_id: number, next });
        } else if kind == GIVING {
            *state = State::Giving { frozen: number as u16..(number >> 16) as u16 };
        } else if kind == RECEIVING {
            *state = State::Receiving { served_end: number as u16, staged: Staged::default() };
        } else if let (STAGED, State::Receiving { staged, .. }) = (kind, state) {
            staged.attempt = number;
            staged.chunks.push(Bytes::copy_from_slice(&bytes[name.len()..]));
        } else {
            return Err(corrupt("a bucket number is out of range"));
        }
        self.rest.advance(end);
        self.records += 1;
        Ok(true)
    }

    pub(super) fn into_machine(self) -> Result<Machine> {
        if !matches!(self.stage, Stage::Finished) {
            return Err(corrupt("its end marker is missing"));
        }
        self.machine.notify(|clock| clock.handle_applied(&self.machine.keys, None));
        self.machine.publish_ownership();
        Ok(self.machine)
    }
}

impl SnapshotSink for SnapshotWriter {
    fn write(&mut self, chunk: &[u8]) -> Result<()> {
        self.rest.extend_from_slice(chunk);
        if matches!(self.stage, Stage::Start) && !self.rest.is_empty() {
            if !matches!(self.rest.get_u8(), VERSION_OF_STRINGS..=VERSION) {
                return Err(corrupt("it was written by a newer version: upgrade this node"));
            }
            self.stage = Stage::Keys;
        }
        while matches!(self.stage, Stage::Keys) && self.take()? {}
        match self.stage {
            Stage::Finished if !self.rest.is_empty() => Err(corrupt("it has data after its end marker")),
            _ => Ok(()),
        }
    }

    fn finish(self: Box<Self>, _: &Base) -> Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.into_machine()?))
    }
}

fn corrupt(what: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("cannot read the snapshot of a group's keys: {what}"))
}
