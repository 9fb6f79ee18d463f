//! Measures the hardware baseline with blocking system calls and none of a core's code. Any program can reach this
//! baseline.

use super::{FILE_BYTES, FloorError, MESSAGE_BYTES, Rounds};
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::io::BLOCK_BYTES;
use rustix::fs::OFlags;
use rustix::io::{ReadWriteFlags, pwritev2};
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Instant;

pub(super) fn durable_writes(root: PathBuf, writer: u16, should_continue: Rounds<'_>) -> Result<(), FloorError> {
    let path = root.join(format!("raw-{writer}"));
    let flags = OFlags::DIRECT.bits().cast_signed();
    let file = File::options().write(true).create_new(true).custom_flags(flags).open(&path)?;
    file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES as usize), 0)?;
    file.sync_all()?;
    File::open(root)?.sync_all()?;
    let mut buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    for round in 0.. {
        buffer.fill((round % 251) as u8);
        let begin = Instant::now();
        let offset = round * BLOCK_BYTES as u64 % FILE_BYTES;
        pwritev2(&file, &[IoSlice::new(&buffer)], offset, ReadWriteFlags::DSYNC).map_err(io::Error::from)?;
        if !should_continue(begin.elapsed()) {
            break;
        }
    }
    Ok(std::fs::remove_file(path)?)
}

pub(super) fn echo(mut socket: TcpStream) -> Result<(), FloorError> {
    let mut message = [0; MESSAGE_BYTES];
    loop {
        match socket.read_exact(&mut message) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        }
        socket.write_all(&message)?;
    }
}

pub(super) fn round_trips(mut socket: TcpStream, should_continue: Rounds<'_>) -> Result<(), FloorError> {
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
