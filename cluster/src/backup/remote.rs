//! Writes or restores a backup whose file is on the operator's host. The node stores none of it, and sends requests to
//! the client of its task instead. `served.rs` handles those requests.

use super::file::{Contents, Cursor, Header, Part, Window};
use super::restore::{Archive, restore_archive};
use super::{Backup, BackupError, ClusterClient, Consistency, Job, writing};
use crate::codec::{Tagged, decode, encode};
use crate::controller::Splitter;
use crate::local::Storage;
use crate::tasks::Task;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::sync::Arc;

/// The frames of a backup are sent when they reach this size.
const APPEND_BYTES: usize = 2 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum FileRequest {
    /// The reply is an [`Index`].
    Index,
    Truncate(u64),
    Append(Bytes),
    /// The reply is a [`Window`].
    Read {
        cursor: Cursor,
        bytes_max: usize,
    },
}

/// The intact snapshots that the client has found in its file.
#[derive(Serialize, Deserialize)]
pub(super) struct Index {
    header: Header,
    is_interleaved: bool,
    parts: Vec<Part>,
    length: u64,
    application_version: u64,
    checked_partitions: usize,
    tagged: Tagged<IndexFields>,
}

/// The tagged fields of an [`Index`]. The command of release 0.1.5 sends none.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct IndexFields {
    generation: u64,
    /// The code of the [`Consistency`].
    consistency: usize,
}

struct RemoteFile(Arc<Task>);

/// Fills one buffer while the client writes the previous buffer.
struct RemoteOutput {
    task: Arc<Task>,
    buffer: Vec<u8>,
    in_flight: Option<flume::Receiver<Bytes>>,
}

pub(crate) async fn write(cluster: &ClusterClient, job: &Job, task: Arc<Task>) -> Result<Backup, BackupError> {
    let work = async {
        let earlier: Index = call(&task, &FileRequest::Index).await?;
        let new = writing::new_contents(&cluster.groups).await?;
        let contents = writing::choose_contents(earlier.contents()?, new)?;
        call::<()>(&task, &FileRequest::Truncate(contents.length)).await?;

        let output = RemoteOutput { task, buffer: Vec::new(), in_flight: None };
        writing::complete(cluster, job, contents, Box::new(output)).await
    };
    job.unless_cancelled(work).await
}

pub(crate) async fn restore(
    cluster: &ClusterClient,
    splitter: &Splitter,
    job: &Job,
    task: Arc<Task>,
) -> Result<Backup, BackupError> {
    let file: Box<dyn Archive> = Box::new(RemoteFile(task));
    restore_archive(cluster, splitter, job, Box::pin(std::future::ready(Ok(file)))).await
}

async fn call<T: DeserializeOwned>(task: &Task, request: &FileRequest) -> io::Result<T> {
    let reply = task.send(encode(request)).into_recv_async().await.map_err(ended)?;
    decode(&reply)
}

fn ended(_: flume::RecvError) -> io::Error {
    io::Error::other("the transfer has ended")
}

impl Index {
    /// `backup` is `None` for a partial file.
    pub(super) fn new(contents: Contents, backup: Option<&Backup>) -> Index {
        Index {
            header: contents.header,
            is_interleaved: contents.header.is_interleaved,
            parts: contents.parts.into_values().collect(),
            length: contents.length,
            application_version: backup.map_or(0, |backup| backup.application_version),
            checked_partitions: backup.map_or(0, |backup| backup.checked_partitions),
            tagged: Tagged(IndexFields { generation: contents.generation, consistency: contents.consistency.code() }),
        }
    }

    fn contents(&self) -> Result<Contents, BackupError> {
        let mut contents = Contents::new(Header { is_interleaved: self.is_interleaved, ..self.header });
        contents.generation = self.tagged.0.generation;
        contents.consistency = Consistency::from_code(self.tagged.0.consistency);

        for part in &self.parts {
            contents.add_part(part.clone(), self.length)?;
        }
        Ok(contents)
    }
}

impl Archive for RemoteFile {
    fn check<'a>(&'a self, _: &'a Storage) -> BoxFuture<'a, Result<(Backup, Contents), BackupError>> {
        Box::pin(async {
            let index: Index = call(&self.0, &FileRequest::Index).await?;
            let contents = index.contents()?;

            Ok((contents.describe(index.application_version, index.checked_partitions)?, contents))
        })
    }

    fn read<'a>(
        &'a self,
        _: &'a Storage,
        cursor: Cursor,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Window, BackupError>> {
        Box::pin(async move {
            let window: Window = call(&self.0, &FileRequest::Read { cursor, bytes_max }).await?;

            let bytes: u64 = window.chunks.iter().map(|chunk| chunk.len() as u64).sum();
            let ends_early = bytes == 0 && cursor.remaining_bytes > 0;
            if ends_early || cursor.remaining_bytes.checked_sub(bytes) != Some(window.next.remaining_bytes) {
                return Err(BackupError::Invalid("the client has sent a snapshot of the wrong size".to_owned()));
            }
            Ok(window)
        })
    }
}

impl RemoteOutput {
    fn send(&mut self) -> io::Result<()> {
        let request = encode(&FileRequest::Append(std::mem::take(&mut self.buffer).into()));
        self.wait()?;

        self.in_flight = Some(self.task.send(request));
        Ok(())
    }

    fn wait(&mut self) -> io::Result<()> {
        self.in_flight.take().map_or(Ok(()), |reply| reply.recv().map(drop).map_err(ended))
    }
}

impl Write for RemoteOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= APPEND_BYTES {
            self.send()?;
        }
        self.buffer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()?;
        self.wait()
    }
}
