//! One node without Raft. In each round, it sends its values to its peers, makes everyone's values durable with one
//! write, and exchanges acknowledgements. It checksums each value once.

use crc32c::crc32c;
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::io::BLOCK_BYTES;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The bytes that identify a value in a log: its group, term, index and length.
pub(crate) const RECORD_HEADER_BYTES: usize = 32;
const FILE_BYTES: usize = 32 << 20;
/// The nodes alternate between sending and receiving this many bytes, so that they never all block on full sockets.
const CHUNK_BYTES: usize = 64 << 10;
/// Limits the wait for a node that has failed.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Node {
    file: File,
    offset: usize,
    /// The values of all nodes in one round.
    batch: AlignedBuf,
    /// The part of the batch that holds this node's values.
    own: Range<usize>,
    /// The connection to each other node, and that node's part of the batch.
    peers: Vec<(TcpStream, Range<usize>)>,
}

impl Node {
    /// Creates connected nodes with zero-filled files. `shares` has the bytes that each node proposes per round.
    pub(crate) fn connect(dir: &Path, shares: &[usize]) -> io::Result<Vec<Node>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let batch_bytes = shares.iter().sum::<usize>().next_multiple_of(BLOCK_BYTES);
        let mut nodes: Vec<Node> = Vec::new();
        for bytes in shares {
            // The file has no name, so nothing remains if the program is interrupted.
            let file = tempfile::tempfile_in(dir)?;
            fcntl_setfl(&file, OFlags::DIRECT)?;
            file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES), 0)?;
            file.sync_all()?;
            let start = nodes.last().map_or(0, |previous| previous.own.end);
            let (own, batch) = (start..start + bytes, AlignedBuf::zeroed(batch_bytes));
            let mut node = Node { file, offset: 0, batch, own, peers: Vec::new() };
            for other in &mut nodes {
                node.peers.push((configure(TcpStream::connect(listener.local_addr()?)?)?, other.own.clone()));
                other.peers.push((configure(listener.accept()?.0)?, node.own.clone()));
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    /// Runs one round. It returns when all nodes have the values on disk.
    pub(crate) fn replicate(&mut self, values: &[u8]) -> io::Result<()> {
        self.batch[self.own.clone()].copy_from_slice(values);
        black_box(crc32c(values));
        let longest = self.peers.iter().map(|(_, part)| part.len()).fold(values.len(), usize::max);
        for done in (0..longest).step_by(CHUNK_BYTES) {
            let chunk = |len: usize| done.min(len)..(done + CHUNK_BYTES).min(len);
            for (socket, _) in &mut self.peers {
                socket.write_all(&values[chunk(values.len())])?;
            }
            for (socket, part) in &mut self.peers {
                let received = &mut self.batch[part.clone()][chunk(part.len())];
                socket.read_exact(received)?;
                black_box(crc32c(received));
            }
        }
        self.write()?;
        self.peers.iter_mut().try_for_each(|(socket, _)| socket.write_all(&[1]))?;
        self.peers.iter_mut().try_for_each(|(socket, _)| socket.read_exact(&mut [0]))
    }

    fn write(&mut self) -> io::Result<()> {
        if self.offset + self.batch.len() > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(&self.batch, self.offset as u64)?;
        self.file.sync_data()?;
        self.offset += self.batch.len();
        Ok(())
    }
}

fn configure(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(socket)
}
