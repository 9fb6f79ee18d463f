//! Measures the hardware baseline with blocking system calls and none of a core's code. Any program can reach this
//! baseline.

use super::{FILE_BYTES, MESSAGE_BYTES, Rounds, lacks_direct_io};
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::device::write_durably;
use raftyard_storage::io::BLOCK_BYTES;
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Creates a file for measuring durable writes. Like a log, it uses direct I/O if the filesystem supports that.
///
/// # Errors
/// Fails if the file exists or cannot be created.
pub fn create_file(path: &Path) -> io::Result<File> {
    let flags = if path.parent().is_some_and(lacks_direct_io) { OFlags::empty() } else { OFlags::DIRECT };
    File::options().write(true).create_new(true).custom_flags(flags.bits().cast_signed()).open(path)
}

pub(super) fn durable_writes(root: PathBuf, writer: u16, should_continue: Rounds<'_>) -> io::Result<()> {
    let path = root.join(format!("raw-{writer}"));
    let file = create_file(&path)?;
    file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES as usize), 0)?;
    file.sync_all()?;
    File::open(root)?.sync_all()?;
    let mut buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    for round in 0.. {
        buffer.fill((round % 251) as u8);
        let begin = Instant::now();
        let offset = round * BLOCK_BYTES as u64 % FILE_BYTES;
        write_durably(file.as_fd(), &buffer, offset)?;
        if !should_continue(begin.elapsed()) {
            break;
        }
    }
    std::fs::remove_file(path)
}

pub(super) fn echo(mut socket: TcpStream) -> io::Result<()> {
    let mut message = [0; MESSAGE_BYTES];
    loop {
        match socket.read_exact(&mut message) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        }
        socket.write_all(&message)?;
    }
}

pub(super) fn round_trips(mut socket: TcpStream, should_continue: Rounds<'_>) -> io::Result<()> {
    let mut message = [7; MESSAGE_BYTES];
    loop {
        let begin = Instant::now();
        socket.write_all(&message)?;
        socket.read_exact(&mut message)?;
        if !should_continue(begin.elapsed()) {
            return Ok(());
        }
    }
}
