//! A checkpoint stores the state that results from all earlier records. It is written in parts, interleaved with the
//! log's other records. Each part reflects the state at its own position, so the log keeps running while a checkpoint
//! is written. A checkpoint is complete once its last part is written.

use super::BatchSeq;
use super::StoreId;
use super::field::{Fields, put};
use super::record::{State, read_position, read_state, write_state};
use super::segment::BatchPlace;
use crate::io::WalId;
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use std::time::Duration;

/// The size of an item excluding its body.
const ITEM_HEADER_BYTES: usize = 8;
const TAG_GROUP: u32 = 1;
const TAG_REMOVED: u32 = 2;
const TAG_PEER: u32 = 3;
const TAG_PROMISE: u32 = 4;
const TAG_END: u32 = 5;
const TAG_MOVED: u32 = 6;
const FLAG_COMMIT: u16 = 16;
const FLAG_IDENTITY: u16 = 8;
const FLAG_ARRIVING: u16 = 4;

/// One part of a checkpoint, with some of its items. An item can be split across consecutive parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// Whether this is the first part.
    pub first: bool,
    /// Whether this is the last part.
    pub last: bool,
    /// Whether the last item is split and continues in the next part.
    pub cut: bool,
    /// The sequence number of the batch that contains the first part.
    pub checkpoint: BatchSeq,
    /// The encoded items.
    pub items: &'a [u8],
}

impl<'a> Part<'a> {
    const FLAG_FIRST: u8 = 1;
    const FLAG_LAST: u8 = 2;
    const FLAG_CUT: u8 = 4;
    pub(super) const FLAGS: u8 = 7;

    pub(crate) fn flags(&self) -> u8 {
        let flag = |is: bool, flag| if is { flag } else { 0 };
        flag(self.first, Self::FLAG_FIRST) | flag(self.last, Self::FLAG_LAST) | flag(self.cut, Self::FLAG_CUT)
    }

    pub(super) fn decode(body: &mut Fields<'a>, flags: u8) -> Option<Part<'a>> {
        let has = |flag| flags & flag != 0;
        let checkpoint = BatchSeq(body.u64()?);
        let items = body.rest();
        let (first, last, cut) = (has(Self::FLAG_FIRST), has(Self::FLAG_LAST), has(Self::FLAG_CUT));
        (!(last && cut)).then_some(Part { first, last, cut, checkpoint, items })
    }
}

/// The location of a record that holds consecutive entries of a group (a run), or a chunk of its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The number of the record's entries that belong to the run, or zero for a snapshot chunk.
    pub count: u32,
    /// The segment number. [`u32::MAX`] means that the record is in the batch in which this item starts.
    pub segment: u32,
    /// The record's byte offset within the segment, or within the batch if `segment` is [`u32::MAX`].
    pub offset: u32,
    /// The length of the record, in bytes.
    pub len: u32,
}

impl Stretch {
    const BYTES: usize = 16;

    fn write(&self, out: &mut Vec<u8>) {
        for number in [self.count, self.segment, self.offset, self.len] {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn read(fields: &mut Fields<'_>) -> Option<Stretch> {
        Some(Stretch { count: fields.u32()?, segment: fields.u32()?, offset: fields.u32()?, len: fields.u32()? })
    }
}

/// The state of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupItem {
    /// Everything except the entries.
    pub state: State,
    /// The first position of each term in the group's log.
    pub terms: Vec<LogPosition>,
    /// The locations of all entries in the group's log, in order and without gaps.
    pub runs: Vec<Stretch>,
    /// The index and data of each configuration entry.
    pub configurations: Vec<(LogIndex, Bytes)>,
    /// The locations of the snapshot's chunks, in order.
    pub chunks: Vec<Stretch>,
    /// The position and chunk locations of a snapshot that is still being recorded. The record that makes it the
    /// group's snapshot may come after this checkpoint.
    pub incoming: Option<(LogPosition, Vec<Stretch>)>,
    /// The number of times that the group has moved between logs on this node.
    pub epoch: u32,
    /// The log that the replica is moving from. It is set only until the move has completed.
    pub arriving: Option<WalId>,
    /// The position in the group's last commit record, unless it has been compacted.
    pub commit: Option<LogPosition>,
}

/// An item of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A group.
    Group(Box<GroupItem>),
    /// Records that a group was removed from this log, and the highest replica id that it had here.
    Removed {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A group that moved from this log to another log on this node.
    Moved {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The group's epoch after the move.
        epoch: u32,
        /// The destination log.
        to: WalId,
    },
    /// The id of a peer's data directory.
    Peer {
        /// The peer.
        node: NodeId,
        /// The id of the peer's data directory.
        store: StoreId,
    },
    /// The promise not to vote that replicas may have given to a leader. Leases depend on this promise.
    Promise {
        /// The maximum time for which replicas honor the promise after a restart.
        wait: Duration,
    },
    /// The end of the checkpoint.
    End {
        /// The location of the batch that contains this checkpoint's first part.
        begin: BatchPlace,
        /// The location of the batch that contains the previous complete checkpoint's first part.
        previous: Option<BatchPlace>,
    },
}

impl Item {
    /// Returns the group that this item describes, if any.
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Item::Group(item) => Some(item.state.group),
            Item::Removed { group, .. } | Item::Moved { group, .. } => Some(*group),
            Item::Peer { .. } | Item::Promise { .. } | Item::End { .. } => None,
        }
    }

    /// Appends the encoded item to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + ITEM_HEADER_BYTES, 0);
        let tag = match self {
            Item::Group(group) => {
                group.write(out);
                TAG_GROUP
            }
            Item::Removed { group, replica } => {
                out.extend_from_slice(&group.0.to_le_bytes());
                out.extend_from_slice(&replica.0.to_le_bytes());
                TAG_REMOVED
            }
            Item::Moved { group, replica, epoch, to } => {
                let moved = u64::from(*epoch) | u64::from(to.0) << 32;
                [group.0, replica.0, moved].iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
                TAG_MOVED
            }
            Item::Peer { node, store } => {
                out.extend_from_slice(&node.0.to_le_bytes());
                out.extend_from_slice(&store.0.to_le_bytes());
                TAG_PEER
            }
            Item::Promise { wait } => {
                let nanos = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
                out.extend_from_slice(&nanos.to_le_bytes());
                TAG_PROMISE
            }
            Item::End { begin, previous } => {
                out.extend_from_slice(&BatchPlace::bytes(Some(*begin)));
                out.extend_from_slice(&BatchPlace::bytes(*previous));
                TAG_END
            }
        };
        let len = u32::try_from(out.len() - start).expect("an item is smaller than 4 GiB");
        put(&mut out[start..], 0, len.to_le_bytes());
        put(&mut out[start..], 4, tag.to_le_bytes());
    }

    /// Decodes the items of concatenated parts and calls `each` for every item.
    ///
    /// Returns `None` at the first invalid item. Otherwise, returns the remaining bytes. They belong to an item that
    /// continues in the next part.
    pub fn read_all(bytes: &[u8], mut each: impl FnMut(Item)) -> Option<&[u8]> {
        let mut rest = bytes;
        while let Some((len, _)) = rest.split_first_chunk::<4>() {
            let len = u32::from_le_bytes(*len) as usize;
            let Some((item, after)) = rest.split_at_checked(len) else { return Some(rest) };
            each(Item::read(item.get(4..)?)?);
            rest = after;
        }
        Some(rest)
    }

    fn read(bytes: &[u8]) -> Option<Item> {
        let mut fields = Fields::new(bytes);
        let item = match fields.u32()? {
            TAG_GROUP => Item::Group(Box::new(GroupItem::read(&mut fields)?)),
            TAG_REMOVED => Item::Removed { group: GroupId(fields.u64()?), replica: ReplicaId(fields.u64()?) },
            TAG_MOVED => {
                let (group, replica) = (GroupId(fields.u64()?), ReplicaId(fields.u64()?));
                let (epoch, to) = (fields.u32()?, WalId(fields.u16()?));
                (epoch != 0 && fields.u16()? == 0).then_some(Item::Moved { group, replica, epoch, to })?
            }
            TAG_PEER => Item::Peer { node: NodeId(fields.u64()?), store: StoreId(fields.u128()?) },
            TAG_PROMISE => Item::Promise { wait: Duration::from_nanos(fields.u64()?) },
            TAG_END => Item::End { begin: BatchPlace::read(&mut fields)??, previous: BatchPlace::read(&mut fields)? },
            _ => return None,
        };
        fields.is_empty().then_some(item)
    }
}

impl GroupItem {
    fn write(&self, out: &mut Vec<u8>) {
        let count = |len: usize| u32::try_from(len).expect("fewer than 2^32 of them fit memory").to_le_bytes();
        for len in [self.terms.len(), self.runs.len(), self.configurations.len(), self.chunks.len()] {
            out.extend_from_slice(&count(len));
        }
        let arriving = if self.arriving.is_some() { FLAG_ARRIVING } else { 0 };
        let flags = u16::from(self.state.snapshot.is_some()) | u16::from(self.incoming.is_some()) << 1 | arriving;
        let flags = flags | if self.state.identity != 0 { FLAG_IDENTITY } else { 0 };
        let flags = flags | if self.commit.is_some() { FLAG_COMMIT } else { 0 };
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&self.arriving.unwrap_or_default().0.to_le_bytes());
        out.extend_from_slice(&self.epoch.to_le_bytes());
        write_state(out, &self.state);
        for position in self.commit.iter().chain(&self.terms) {
            out.extend_from_slice(&position.index.0.to_le_bytes());
            out.extend_from_slice(&position.term.0.to_le_bytes());
        }
        for run in &self.runs {
            run.write(out);
        }
        for (index, data) in &self.configurations {
            out.extend_from_slice(&index.0.to_le_bytes());
            out.extend_from_slice(&(data.len() as u64).to_le_bytes());
            out.extend_from_slice(data);
        }
        for chunk in &self.chunks {
            chunk.write(out);
        }
        if let Some((position, chunks)) = &self.incoming {
            for number in [position.index.0, position.term.0, chunks.len() as u64] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            chunks.iter().for_each(|chunk| chunk.write(out));
        }
    }

    fn read(fields: &mut Fields<'_>) -> Option<GroupItem> {
        let [terms, runs, configurations, chunks] = [fields.u32()?, fields.u32()?, fields.u32()?, fields.u32()?];
        let (flags, from, epoch) = (fields.u16()?, WalId(fields.u16()?), fields.u32()?);
        let (has_snapshot, has_incoming) = (flags & 1 != 0, flags & 2 != 0);
        let arriving = (flags & FLAG_ARRIVING != 0).then_some(from);
        if flags > 31 || (arriving.is_none() && from != WalId(0)) {
            return None;
        }
        let state = read_state(fields, has_snapshot, flags & FLAG_IDENTITY != 0)?;
        let commit = if flags & FLAG_COMMIT != 0 { Some(read_position(fields)?) } else { None };
        // Limit each allocation by the number of remaining bytes, so that a corrupt count cannot allocate excessive
        // memory.
        let bounded = |count: u32, each: usize| (count as usize).min(fields.peek().len() / each + 1);
        let mut item = GroupItem {
            terms: Vec::with_capacity(bounded(terms, 16)),
            runs: Vec::with_capacity(bounded(runs, Stretch::BYTES)),
            configurations: Vec::new(),
            chunks: Vec::new(),
            incoming: None,
            state,
            epoch,
            arriving,
            commit,
        };
        for _ in 0..terms {
            item.terms.push(LogPosition { index: LogIndex(fields.u64()?), term: Term(fields.u64()?) });
        }
        for _ in 0..runs {
            item.runs.push(Stretch::read(fields)?);
        }
        for _ in 0..configurations {
            let (index, len) = (LogIndex(fields.u64()?), usize::try_from(fields.u64()?).ok()?);
            item.configurations.push((index, Bytes::copy_from_slice(fields.bytes(len)?)));
        }
        for _ in 0..chunks {
            item.chunks.push(Stretch::read(fields)?);
        }
        if has_incoming {
            let position = LogPosition { index: LogIndex(fields.u64()?), term: Term(fields.u64()?) };
            let mut pieces = Vec::new();
            for _ in 0..fields.u64()? {
                pieces.push(Stretch::read(fields)?);
            }
            item.incoming = Some((position, pieces));
        }
        item.holds().then_some(item)
    }

    /// Returns whether the entry runs and the term runs cover exactly the log from `base` to `last`. A restricted
    /// replica's log may end before its bound.
    fn holds(&self) -> bool {
        let (base, last) = (self.state.base.index.0, self.state.last.index.0);
        let entries: u64 = self.runs.iter().map(|run| u64::from(run.count)).sum();
        let rising = self.terms.windows(2).all(|pair| pair[0].index < pair[1].index);
        let within = self.terms.iter().all(|position| (base + 1..=last).contains(&position.index.0));
        let begins = self.terms.first().is_none_or(|position| position.index.0 == base + 1);
        let has_terms = self.terms.is_empty() == (entries == 0);
        let counted = self.runs.iter().all(|run| run.count > 0);
        base.checked_add(entries) == Some(last) && rising && within && begins && has_terms && counted
    }
}
