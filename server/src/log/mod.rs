//! A node's log output, in human-readable form or as JSON. The level and the format can change at run time.

mod limit;

use crate::options::Options;
use limit::RateLimiter;
use raftyard_terminal::log_writer::LogWriter;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, format};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Registry, reload};

const LOG_TARGET: &str = "raftyard::serve::admin::log";

/// The target of the line that explains why the process exits. No level hides it.
const EXIT: &str = "raftyard::exit";
/// The target of the lines about admin operations. Only the level `off` hides them.
pub(crate) const AUDIT: &str = "raftyard::audit";
/// The target whose `info` lines are shown by default. The library's `info` lines concern individual groups and are
/// hidden by default.
const SERVER: &str = "raftyard::serve";
/// The prefix of the target of any line in this crate that does not name its target. It is treated like [`SERVER`].
const SERVER_CRATE: &str = env!("CARGO_CRATE_NAME");
/// Targets that are not rate-limited, because they respond to an operator's action or limit their own output.
const UNLIMITED: [&str; 4] = [EXIT, "raftyard::serve::process", "raftyard::serve::admin::journal", LOG_TARGET];

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static JSON: AtomicBool = AtomicBool::new(false);
static LIMITER: LazyLock<Mutex<RateLimiter>> = LazyLock::new(Mutex::default);

/// Installs the global logger.
pub fn start(writer: LogWriter) {
    let (filter, handle) = reload::Layer::new(filter(None));
    FILTER.get_or_init(|| handle);
    let lines = tracing_subscriber::fmt::layer().event_format(Lines).with_writer(move || writer.clone());
    tracing_subscriber::registry().with(filter).with(lines).init();
}

/// Applies the configured level and format.
pub(crate) fn configure(options: &Options) {
    JSON.store(options.log_json, Ordering::Relaxed);
    if let Some(handle) = FILTER.get() {
        // This fails only if the logger has been dropped.
        let _ = handle.reload(filter(options.log_level));
    }
}

/// Logs why the process exits if the format is JSON, where a plain-text line would be invalid. Returns whether it
/// logged.
pub fn exit_as_json(error: &dyn fmt::Display) -> bool {
    let json = JSON.load(Ordering::Relaxed);
    if json {
        tracing::error!(target: EXIT, "{error}");
    }
    json
}

/// Logs how many lines were suppressed in the windows that have expired.
pub(crate) fn close_windows() {
    let expired = limiter().close_windows(Instant::now());
    for (lines, last) in expired {
        tracing::warn!(target: LOG_TARGET, lines, "suppressed repeated log lines; the last one was: {last}");
    }
}

fn filter(level: Option<LevelFilter>) -> Targets {
    let level = level.or_else(raftyard_terminal::log_level);
    Targets::new()
        .with_default(level.unwrap_or(LevelFilter::WARN))
        .with_target(SERVER, level.unwrap_or(LevelFilter::INFO))
        .with_target(SERVER_CRATE, level.unwrap_or(LevelFilter::INFO))
        .with_target(AUDIT, if level == Some(LevelFilter::OFF) { LevelFilter::OFF } else { LevelFilter::INFO })
        .with_target(EXIT, LevelFilter::ERROR)
}

fn limiter() -> MutexGuard<'static, RateLimiter> {
    LIMITER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Formats the lines that the limiter lets through.
struct Lines;

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, DefaultFields> for Lines {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, DefaultFields>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let (metadata, debugging) = (event.metadata(), LevelFilter::current() >= Level::DEBUG);
        if *metadata.level() <= Level::WARN && !debugging && !UNLIMITED.contains(&metadata.target()) {
            let mut text = String::new();
            context.format_fields(Writer::new(&mut text), event)?;
            if !limiter().allows(metadata.name(), text, Instant::now()) {
                return Ok(());
            }
        }
        if JSON.load(Ordering::Relaxed) {
            let json = format().json().flatten_event(true).with_current_span(false).with_span_list(false);
            json.format_event(context, writer, event)
        } else {
            format().with_target(debugging).format_event(context, writer, event)
        }
    }
}
