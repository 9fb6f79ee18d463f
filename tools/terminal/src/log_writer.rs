//! A non-blocking writer for the output and the log of a running node or beacon member. A dedicated thread does the
//! writing, and messages are dropped if its queue is full. Neither a full disk nor a stalled terminal may stop or block
//! the caller.
//!
//! `tracing-appender` does not meet that requirement. If its queue is still full at exit, it prints a complaint to
//! standard output, which blocks forever when both outputs go to the same stalled pipe. It also panics if its thread
//! cannot be started.

use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

/// Maximum number of queued messages.
const QUEUE_MAX: usize = 1024;
/// How long the program waits at exit for the queued messages to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to one output. Clones write to the same output.
#[derive(Clone, Debug)]
pub struct LogWriter(SyncSender<Message>);

#[derive(Debug)]
enum Message {
    Text(Vec<u8>),
    /// A flush marker. It is dropped once all earlier messages are written.
    Flush(SyncSender<()>),
}

impl LogWriter {
    /// Starts a thread that writes to `out`. If the thread cannot be started, all messages are dropped.
    pub fn new(out: impl Write + Send + 'static) -> LogWriter {
        let (sender, receiver) = sync_channel(QUEUE_MAX);
        let started =
            std::thread::Builder::new().name("log-writer".to_owned()).spawn(move || write_messages(out, &receiver));
        // If the thread did not start, the channel is closed and every send fails.
        drop(started);
        LogWriter(sender)
    }

    /// Queues a message without blocking.
    pub fn send(&self, text: impl Into<Vec<u8>>) {
        // The message is dropped if the queue is full or the thread is not running.
        let _ = self.0.try_send(Message::Text(text.into()));
    }

    /// Waits until all queued messages are written, for at most `FLUSH_TIMEOUT`.
    pub fn finish(&self) {
        let until = Instant::now() + FLUSH_TIMEOUT;
        let (done, written) = sync_channel(0);
        let mut marker = Message::Flush(done);
        while let Err(TrySendError::Full(rejected)) = self.0.try_send(marker) {
            if Instant::now() >= until {
                return;
            }
            marker = rejected;
            std::thread::sleep(Duration::from_millis(5));
        }
        // The wait ends when the writer thread drops the marker.
        let _ = written.recv_timeout(until.saturating_duration_since(Instant::now()));
    }
}

/// Each write is queued as one message, because a logger writes one event per call.
impl Write for LogWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.send(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_messages(mut out: impl Write, receiver: &Receiver<Message>) {
    for message in receiver {
        match message {
            // Ignore errors, because a later write may succeed again.
            Message::Text(text) => drop(out.write_all(&text).and_then(|()| out.flush())),
            Message::Flush(done) => drop(done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex, PoisonError};

    /// Accepts `room` writes, and then either fails or blocks.
    struct LimitedOutput {
        writes_left: usize,
        blocks: bool,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for LimitedOutput {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            if self.writes_left == 0 && self.blocks {
                std::thread::park();
            }
            self.writes_left = self.writes_left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            self.written.lock().unwrap_or_else(PoisonError::into_inner).extend(text);
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn callers_never_block_when_the_output_fails_or_stalls() {
        for blocks in [false, true] {
            let written = Arc::default();
            let writer = LogWriter::new(LimitedOutput { writes_left: 2, blocks, written: Arc::clone(&written) });
            let started_at = Instant::now();
            (0..QUEUE_MAX * 2).for_each(|number| writer.send(format!("{number}\n")));
            assert!(started_at.elapsed() < FLUSH_TIMEOUT, "callers never block");
            writer.finish();
            assert_eq!(written.lock().unwrap_or_else(PoisonError::into_inner).as_slice(), b"0\n1\n");
            assert!(started_at.elapsed() < FLUSH_TIMEOUT * 3);
        }
    }
}
