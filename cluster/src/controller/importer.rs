//! Receives the data of a restore for this node's replicas.
//!
//! A call only passes a chunk to its *stream*, or asks for the stream's state. A separate task calls the store, so no
//! call takes longer because a partition is large.

use super::integrity::catch_up;
use super::messages::{ImportCall, ImportReply, ImportTarget};
use crate::context::NodeContext;
use crate::erased::OrderedMap;
use crate::erased::concurrent;
use crate::local::{BlockingStore, ImportSink, LocalGroups, Storage};
use crate::lock::lock;
use crate::router::{GroupClient, NodeViews};
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::{GroupId, Node};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of snapshots that a backup or a restore has open on one node. Each may need tens of mebibytes.
pub(crate) const STREAMS_PER_NODE: usize = 2;
/// Maximum number of chunks that wait for one sink.
pub(crate) const WINDOW_CHUNKS: u64 = 8;
/// Maximum number of streams that wait for a sink.
const WAITING_MAX: usize = 16;

pub(super) struct Importer {
    context: NodeContext,
    node: Arc<Node>,
    groups: GroupClient,
    local: LocalGroups,
    storage: Storage,
    streams: Mutex<OrderedMap<u64, Stream>>,
    waiting: (flume::Sender<Opened>, flume::Receiver<Opened>),
}

struct Stream {
    target: ImportTarget,
    /// `Pending` until the sink is open, and then `Accepted` until the stream has its result.
    state: ImportReply,
    /// The chunks that the sink has not taken yet, by their numbers.
    chunks: OrderedMap<u64, Bytes>,
    taken: u64,
    /// The number of all chunks, when the sender has asked for the installation.
    length: Option<u64>,
    called_at: Duration,
    changed: flume::Sender<()>,
    /// The calls that wait for the sink listen on this channel. Dropping it wakes them.
    progress: (flume::Sender<()>, flume::Receiver<()>),
}

/// The arguments of the task that receives a stream.
struct Opened {
    id: u64,
    target: ImportTarget,
    changed: flume::Receiver<()>,
}

impl Importer {
    pub(super) fn new(views: &NodeViews) -> Importer {
        Importer {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            groups: views.groups.clone(),
            local: views.local.clone(),
            storage: views.storage.clone(),
            streams: Mutex::default(),
            waiting: flume::bounded(WAITING_MAX),
        }
    }

    pub(super) async fn run(&self) {
        let run = |opened: Opened| async move {
            let result = self.receive(&opened).await;

            // The id may belong to a repetition of a stream that was closed.
            if let Some(stream) = lock(&self.streams).get_mut(&opened.id).filter(|_| opened.is_open()) {
                stream.chunks.clear();
                stream.state = match result {
                    Ok(()) => ImportReply::Installed,
                    Err(error) => ImportReply::Failed(error.to_string()),
                };
                stream.wake_calls();
            }
        };

        concurrent::for_each(self.waiting.1.stream(), STREAMS_PER_NODE, run).await;
    }

    /// Handles a call, and waits for up to a poll interval until its step is complete.
    pub(super) async fn serve(&self, id: u64, call: ImportCall) -> ImportReply {
        match call {
            ImportCall::Open(target) if !self.open(id, target).await => return ImportReply::Absent,
            ImportCall::Close => drop(lock(&self.streams).remove(&id)),
            _ => {}
        }

        let timeout = async {
            self.context.sleep(self.context.poll_interval()).await;
            ImportReply::Pending
        };
        self.complete_step(id, &call).or(timeout).await
    }

    async fn complete_step(&self, id: u64, call: &ImportCall) -> ImportReply {
        loop {
            let handle =
                |stream: &mut Stream| (stream.handle_call(call, self.context.now()), stream.progress.1.clone());
            let handled = lock(&self.streams).get_mut(&id).map(handle);

            match handled {
                Some((ImportReply::Pending, progress)) => progress.recv_async().await.unwrap_or_default(),
                Some((reply, _)) => return reply,
                None => return ImportReply::Failed("the node no longer has the stream".to_owned()),
            }
        }
    }

    /// Compacts a partition's log, so that a member that has missed an import needs a snapshot.
    pub(super) async fn compact(&self, group: GroupId) {
        self.catch_up(group).await;

        if let Some(hosted) = self.local.hosted(group)
            && self.storage.unblock(BlockingStore::sync).await.is_ok()
        {
            let _ = self.node.group(group).compact(hosted.position.index).await;
        }
    }

    async fn catch_up(&self, group: GroupId) {
        if let Some(hosted) = self.local.hosted(group) {
            catch_up(&self.groups, &hosted.record, self.context.node_id(), self.context.poll_interval()).await;
        }
    }

    /// Returns whether the stream exists.
    async fn open(&self, id: u64, target: ImportTarget) -> bool {
        if !self.is_ready_for(target) {
            self.catch_up(target.group).await;
        }
        if !self.is_ready_for(target) {
            return false;
        }

        // The streams of a call that has crashed must not delay the call that takes over.
        let mut streams = lock(&self.streams);
        streams.retain(|other, stream| {
            let is_replaced = stream.target.round < target.round
                || stream.target.round == target.round && stream.target.group == target.group;
            *other == id || !is_replaced && !self.is_abandoned(stream)
        });

        let (sender, changed) = flume::bounded(1);
        if !streams.contains_key(&id) && self.waiting.0.try_send(Opened { id, target, changed }).is_ok() {
            streams.insert(id, Stream::new(target, sender, self.context.now()));
        }
        streams.contains_key(&id)
    }

    /// The node may still have the data of an earlier replica, which it is about to delete.
    fn is_ready_for(&self, target: ImportTarget) -> bool {
        let hosted = self.local.importing(target.group, target.import);
        let node = hosted.and_then(|hosted| hosted.record.members.configuration.node_of(target.replica));
        node == Some(self.context.node_id())
    }

    fn is_abandoned(&self, stream: &Stream) -> bool {
        self.context.now() > stream.called_at + self.context.request_timeout()
    }

    async fn receive(&self, opened: &Opened) -> io::Result<()> {
        let ImportTarget { group, import, .. } = opened.target;
        self.with_stream(opened, |_| ())?;

        if let Some(sink) = self.storage.unblock(move |store| ImportSink::open(store, group, import)).await? {
            self.fill(sink, opened).await?;
        }
        self.storage.unblock(BlockingStore::sync).await
    }

    async fn fill(&self, mut sink: ImportSink, opened: &Opened) -> io::Result<()> {
        loop {
            let chunks = match self.next_chunks(opened).await {
                Ok(Some(chunks)) => chunks,
                // After an error, this drops the sink on a thread that may block.
                end => return self.storage.unblock(move |store| end.and_then(|_| sink.finish(store))).await,
            };

            let write = move |store: &BlockingStore| {
                chunks.iter().try_for_each(|chunk| sink.write(store, chunk))?;
                Ok(sink)
            };
            sink = self.storage.unblock(write).await?;
        }
    }

    /// Returns `None` when the snapshot should be installed.
    async fn next_chunks(&self, opened: &Opened) -> io::Result<Option<Vec<Bytes>>> {
        loop {
            let chunks = self.with_stream(opened, Stream::take_chunks)?;
            if chunks.as_ref().is_none_or(|chunks| !chunks.is_empty()) {
                return Ok(chunks);
            }

            let changed = async { opened.changed.recv_async().await.unwrap_or_default() };
            changed.or(self.context.sleep(self.context.poll_interval())).await;
        }
    }

    fn with_stream<T>(&self, opened: &Opened, access: impl FnOnce(&mut Stream) -> T) -> io::Result<T> {
        let is_needed = opened.is_open() && self.is_ready_for(opened.target);
        let mut streams = lock(&self.streams);

        let stream = streams.get_mut(&opened.id).filter(|stream| is_needed && !self.is_abandoned(stream));
        stream.map(access).ok_or_else(|| io::Error::other("the transfer was abandoned"))
    }
}

impl Opened {
    fn is_open(&self) -> bool {
        !self.changed.is_disconnected()
    }
}

impl Stream {
    fn new(target: ImportTarget, changed: flume::Sender<()>, called_at: Duration) -> Stream {
        let state = ImportReply::Pending;
        let progress = flume::bounded(0);
        Stream { target, state, chunks: OrderedMap::new(), taken: 0, length: None, called_at, changed, progress }
    }

    fn wake_calls(&mut self) {
        self.progress = flume::bounded(0);
    }

    fn handle_call(&mut self, call: &ImportCall, now: Duration) -> ImportReply {
        self.called_at = now;
        if self.state != ImportReply::Accepted {
            return self.state.clone();
        }

        match call {
            ImportCall::Write { number, .. } if *number >= self.taken + WINDOW_CHUNKS => return ImportReply::Pending,
            ImportCall::Write { number, chunk } if *number >= self.taken => {
                self.chunks.insert(*number, chunk.clone());
            }
            ImportCall::Finish { chunks } => self.length = Some(*chunks),
            _ => return ImportReply::Accepted,
        }

        // If the channel is full, the task is about to look.
        let _ = self.changed.try_send(());
        if self.length.is_some() { ImportReply::Pending } else { ImportReply::Accepted }
    }

    /// Returns the chunks that have arrived in order, or `None` after the last chunk.
    fn take_chunks(&mut self) -> Option<Vec<Bytes>> {
        let was_opening = std::mem::replace(&mut self.state, ImportReply::Accepted) == ImportReply::Pending;
        if was_opening || self.chunks.contains_key(&self.taken) {
            self.wake_calls();
        }
        if self.length == Some(self.taken) {
            return None;
        }

        let chunks: Vec<_> = (self.taken..).map_while(|number| self.chunks.remove(&number)).collect();
        self.taken += chunks.len() as u64;
        Some(chunks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Import;
    use raftyard_node::ReplicaId;

    #[test]
    fn a_waiting_call_is_woken_exactly_when_the_sink_has_advanced() {
        let import = Import { generation: 1, bytes: 0 };
        let target = ImportTarget { group: GroupId(2), replica: ReplicaId(1), import, round: 0 };
        let mut stream = Stream::new(target, flume::bounded(1).0, Duration::ZERO);

        let wakes = |stream: &mut Stream| {
            let waiting = stream.progress.1.clone();
            stream.take_chunks();
            waiting.is_disconnected()
        };
        assert!(wakes(&mut stream), "the sink has opened");

        // A call and the task would otherwise keep waking each other while the first chunk is missing.
        stream.handle_call(&ImportCall::Write { number: 1, chunk: "b".into() }, Duration::ZERO);
        assert!(!wakes(&mut stream));

        stream.handle_call(&ImportCall::Write { number: 0, chunk: "a".into() }, Duration::ZERO);
        assert!(wakes(&mut stream), "the window has moved");
    }
}
