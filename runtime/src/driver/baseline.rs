//! Measures this host's hardware baseline: the latency of one durable write and of one network round trip.
//!
//! No replicated write can be faster than this baseline. Each measurement can use either Raftyard's own I/O code or
//! plain system calls. Raftyard's own I/O code is the code that a core uses for disk writes, sockets and wake-ups.

mod probe;
mod raw;

pub use probe::{Samples, Via, alone, contended};
pub use raw::create_file;

use super::notifier::Notifier;
use super::ring::{Event, Ring};
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::device::{DirectoryError, IoDriver, UringDisk, check_direct_io};
use raftyard_storage::io::{
    BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoId, IoOp, IoOutput, SegmentNumber, WriteMode,
};
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Size of a message in the round-trip measurement.
const MESSAGE_BYTES: usize = 128;

/// Size of the file that is written repeatedly. It is filled with zeros first, like a segment.
const FILE_BYTES: u64 = 4 * 1024 * 1024;

/// Maximum time to sleep without a wake-up before checking again.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Number of initial rounds whose times are discarded.
const WARM_UP: usize = 50;

/// A callback that receives the duration of each round, and returns whether to run another round.
type Rounds<'a> = &'a mut (dyn FnMut(Duration) -> bool + Send);

/// Performs `samples` sequential durable writes of 4 KiB, and returns the duration of each. This call blocks.
///
/// The writes go to a temporary, zero-filled file in `dir`. The directory must exist.
///
/// # Errors
/// Returns an error if a system call or the disk failed, or if a measuring thread panicked.
pub fn durable_write(dir: &Path, samples: usize) -> io::Result<Vec<Duration>> {
    collect(samples, |should_continue| {
        on_thread("raftyard-floor", || durable_writes(dir.to_owned(), IoDriver::for_this_host(), 0, should_continue))
    })
}

/// Performs `samples` round trips of 128 bytes over loopback TCP between two threads, and returns the duration of each.
/// This call blocks.
///
/// If the host has at least two CPUs, each thread is pinned to a separate CPU, as two nodes would be. On a single CPU,
/// a round trip would measure two context switches instead of the network.
///
/// # Errors
/// Returns an error if a system call failed or a measuring thread panicked.
pub fn loopback_rtt(samples: usize) -> io::Result<Vec<Duration>> {
    collect(samples, |should_continue| over_loopback(Via::Runtime, should_continue))
}

fn collect(samples: usize, measure: impl FnOnce(Rounds<'_>) -> io::Result<()>) -> io::Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(WARM_UP + samples);
    measure(&mut |time| {
        times.push(time);
        times.len() < WARM_UP + samples
    })?;
    Ok(times.split_off(WARM_UP))
}

fn over_loopback(via: Via, should_continue: Rounds<'_>) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let far = listener.accept()?.0;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let cpus = core_affinity::get_core_ids().unwrap_or_default();
    let (first, last) = (cpus.first().copied(), cpus.last().copied());

    let driver = via.driver();
    let echo = move || match driver {
        Some(driver) => echo(far, driver),
        None => raw::echo(far),
    };
    let round_trips = move || match driver {
        Some(driver) => round_trips(near, driver, should_continue),
        None => raw::round_trips(near, should_continue),
    };

    let echo = std::thread::Builder::new().name("raftyard-echo".to_owned()).spawn(move || pinned(last, echo))?;
    let measured = on_thread("raftyard-rtt", move || pinned(first, round_trips));
    echo.join().map_err(|_| panicked())??;
    measured
}

/// Runs `task` on a dedicated thread, as a core does, because only the thread that creates a ring may use it.
fn on_thread(name: &'static str, task: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, task)?;
        thread.join().map_err(|_| panicked())?
    })
}

/// Runs `task` pinned to `cpu`, or unpinned if that fails.
fn pinned<T>(cpu: Option<core_affinity::CoreId>, task: impl FnOnce() -> T) -> T {
    if let Some(cpu) = cpu
        && !core_affinity::set_for_current(cpu)
    {
        tracing::debug!("a thread can't be pinned");
    }
    task()
}

fn panicked() -> io::Error {
    io::Error::other("a thread panicked")
}

fn lacks_direct_io(dir: &Path) -> bool {
    matches!(check_direct_io(dir), Err(DirectoryError::NoDirectIo))
}

fn durable_writes(root: PathBuf, driver: IoDriver, writer: u16, should_continue: Rounds<'_>) -> io::Result<()> {
    let driver = if lacks_direct_io(&root) { IoDriver::EpollBuffered } else { driver };
    let mut disk = UringDisk::open_with(root, 8, driver)?;
    let path = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(writer.into())) };
    let IoOutput::File { file, .. } = disk.execute(IoOp::Create(path))? else { unreachable!("a file was created") };
    disk.execute(IoOp::Zero { file, offset: 0, len: FILE_BYTES })?;
    disk.execute(IoOp::Sync(file))?;
    disk.execute(IoOp::SyncDirectory(Directory::Root))?;

    let notifier = Notifier::new()?;
    let mut ring = Ring::new(notifier.as_fd(), disk)?;
    let mut buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    for round in 0.. {
        let offset = (round * BLOCK_BYTES) as u64 % FILE_BYTES;
        buffer.fill(u8::try_from(round % 251).expect("below 251"));
        let begin = Instant::now();
        let written = execute(&mut ring, IoOp::Write { file, offset, buffer, mode: WriteMode::Dsync })?;
        if !should_continue(begin.elapsed()) {
            break;
        }
        buffer = match written {
            IoOutput::Buffer(buffer) => buffer,
            _ => unreachable!("a write gives its buffer back"),
        };
    }
    execute(&mut ring, IoOp::Close(file))?;
    execute(&mut ring, IoOp::Remove(path))?;
    Ok(())
}

/// Executes a disk operation in the way that a core does, and waits for its result.
fn execute(ring: &mut Ring, op: IoOp) -> io::Result<IoOutput> {
    ring.submit_to_disk(IoId(0), op);
    let mut done = None;
    loop {
        ring.wait(WAIT_MAX)?;
        ring.disk_completions(|_, result| done = Some(result));
        if let Some(result) = done {
            return Ok(result?);
        }
    }
}

/// Echoes every message until the other side closes the connection.
fn echo(socket: TcpStream, driver: IoDriver) -> io::Result<()> {
    let notifier = Notifier::new()?;
    let mut ring = Ring::without_disk(notifier.as_fd(), driver)?;
    let index = ring.open(socket.into())?;
    loop {
        ring.wait(WAIT_MAX)?;
        let mut received = Vec::new();
        let mut ended = false;
        ring.events(|event| match event {
            Event::Received(_, incoming) => received.extend_from_slice(incoming.bytes()),
            Event::Ended(_) => ended = true,
            _ => {}
        })?;
        if ended {
            return Ok(());
        }
        if !received.is_empty() {
            ring.send(index, received)?;
        }
    }
}

fn round_trips(socket: TcpStream, driver: IoDriver, should_continue: Rounds<'_>) -> io::Result<()> {
    let notifier = Notifier::new()?;
    let mut ring = Ring::without_disk(notifier.as_fd(), driver)?;
    let index = ring.open(socket.into())?;
    let mut message = vec![7; MESSAGE_BYTES];
    loop {
        let begin = Instant::now();
        let sent = ring.send(index, message)?;
        message = sent.expect("an idle connection takes a small message");
        let mut received = 0;
        while received < MESSAGE_BYTES {
            ring.wait(WAIT_MAX)?;
            let mut ended = false;
            ring.events(|event| match event {
                Event::Received(_, incoming) => received += incoming.bytes().len(),
                Event::Ended(_) => ended = true,
                _ => {}
            })?;
            if ended {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
        }
        if !should_continue(begin.elapsed()) {
            break;
        }
    }
    Ok(())
}
