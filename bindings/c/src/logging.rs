//! Passes the log lines of all nodes to stderr or to a queue. A core never waits for either.

use crate::codes::Code;
use crate::error::{Error, Result, guard};
use crate::lock;
use crate::log_line::LogLine;
use crate::outcome::Outcome;
use crate::queue::Queue;
use crate::reply::subscribe;
use futures_util::StreamExt;
use raftyard_terminal::log_writer::LogWriter;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, Once};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// No lines.
pub const RAFTYARD_LOG_OFF: u32 = 0;
/// Failures that need an operator.
pub const RAFTYARD_LOG_ERROR: u32 = 1;
/// Problems from which a node may recover.
pub const RAFTYARD_LOG_WARN: u32 = 2;
/// Changes such as a start, a connection or a split.
pub const RAFTYARD_LOG_INFO: u32 = 3;
/// Details for debugging.
pub const RAFTYARD_LOG_DEBUG: u32 = 4;

/// The filter of each `RAFTYARD_LOG_` constant.
const FILTERS: [LevelFilter; 5] =
    [LevelFilter::OFF, LevelFilter::ERROR, LevelFilter::WARN, LevelFilter::INFO, LevelFilter::DEBUG];
/// Maximum number of lines that wait for a subscriber.
const LINES_MAX: usize = 4096;

static LEVEL: AtomicUsize = AtomicUsize::new(RAFTYARD_LOG_WARN as usize);
static SUBSCRIBER: Mutex<Option<Subscriber>> = Mutex::new(None);
static STDERR: LazyLock<LogWriter> = LazyLock::new(|| LogWriter::new(std::io::stderr()));

struct Subscriber {
    lines: flume::Sender<Outcome>,
    dropped: u64,
}

/// Writes the log lines of all nodes in this process to stderr, up to the `RAFTYARD_LOG_` constant `level`. This ends a
/// subscription to the log. The default is `RAFTYARD_LOG_WARN`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_log_to_stderr(level: u32) -> Code {
    guard(|| configure(level, None))
}

/// Sends the log lines of all nodes in this process to a queue instead of stderr, and ends the previous subscription.
/// Each item sets `number` to its level, `message` to the whole line, and `log_line` to its parts. While 4,096 lines
/// are waiting, further lines are dropped and counted.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_subscribe_log(level: u32, queue: Option<&Queue>, token: u64) -> Code {
    subscribe(queue, token, || {
        let (lines, receiver) = flume::bounded(LINES_MAX);
        configure(level, Some(Subscriber { lines, dropped: 0 }))?;
        Ok(receiver.into_stream().boxed())
    })
}

pub(crate) fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // If a core started the writer's thread, that thread would be pinned to the core's CPU.
        LazyLock::force(&STDERR);
        // The library has a private copy of `tracing`, so no other subscriber can be installed.
        let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Forward));
    });
}

/// Waits briefly for the lines on their way to stderr, because the process may exit next.
pub(crate) fn flush() {
    STDERR.finish();
}

fn configure(level: u32, subscriber: Option<Subscriber>) -> Result<()> {
    if level > RAFTYARD_LOG_DEBUG {
        return Err(Error::argument(format!("level is {level}, but must be a RAFTYARD_LOG_ constant")));
    }
    install();
    *lock(&SUBSCRIBER) = subscriber;
    LEVEL.store(level as usize, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
    Ok(())
}

fn filter() -> LevelFilter {
    FILTERS[LEVEL.load(Ordering::Relaxed)]
}

struct Forward;

impl<S: tracing::Subscriber> Layer<S> for Forward {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= filter()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(filter())
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let (level, mut line) = (*event.metadata().level(), String::new());
        // Writing to a string cannot fail.
        let _ = DefaultFields::new().format_fields(Writer::new(&mut line), event);
        match lock(&SUBSCRIBER).as_mut().filter(|subscriber| !subscriber.lines.is_disconnected()) {
            Some(Subscriber { lines, dropped }) => {
                if *dropped > 0 {
                    line += &format!(" ({dropped} earlier lines were dropped, because the queue was not polled)");
                }
                let number = FILTERS.iter().position(|filter| *filter == level).unwrap_or_default() as u64;
                let item = Outcome::from(number).with(|fields, arena| {
                    let parts = LogLine::new(event, *dropped, arena);
                    fields.log_line = arena.one(parts);
                    fields.message = arena.text(line);
                });
                *dropped = if lines.try_send(item).is_ok() { 0 } else { *dropped + 1 };
            }
            None => STDERR.send(format!("raftyard {level}: {line}\n")),
        }
    }
}
