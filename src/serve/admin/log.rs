//! The log of a node: for people or as JSON, with a level and a format that can change while it runs.

mod limit;

use crate::cli::voice::Voice;
use crate::serve::options::Options;
use limit::Limiter;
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

/// The target of the line that says why the process ends. No level hides it.
const EXIT: &str = "raftyard::exit";
/// The target of the lines about admin operations. Only the level `off` hides them.
pub(in crate::serve) const AUDIT: &str = "raftyard::audit";
/// Its `info` lines are shown by default. Those of the library are about single groups, and are not.
const SERVER: &str = "raftyard::serve";
/// Targets that answer an operator's action, or limit their lines themselves.
const UNLIMITED: [&str; 4] = [EXIT, "raftyard::serve::process", "raftyard::serve::admin::journal", module_path!()];

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static JSON: AtomicBool = AtomicBool::new(false);
static LIMITER: LazyLock<Mutex<Limiter>> = LazyLock::new(Mutex::default);

/// Makes this the log of the process.
pub(crate) fn start(voice: Voice) {
    let (filter, handle) = reload::Layer::new(filter(None));
    FILTER.get_or_init(|| handle);
    let lines = tracing_subscriber::fmt::layer().event_format(Lines).with_writer(move || voice.clone());
    tracing_subscriber::registry().with(filter).with(lines).init();
}

/// Takes over the level and the format.
pub(in crate::serve) fn configure(options: &Options) {
    JSON.store(options.log_json, Ordering::Relaxed);
    if let Some(handle) = FILTER.get() {
        // It fails only when the log is gone.
        let _ = handle.reload(filter(options.log_level));
    }
}

/// Logs why the process ends if the log is JSON, in which a plain line has no place. Returns whether it did.
pub(crate) fn exit_as_json(error: &dyn fmt::Display) -> bool {
    let json = JSON.load(Ordering::Relaxed);
    if json {
        tracing::error!(target: EXIT, "{error}");
    }
    json
}

/// Says how many lines were left out in the windows that are over.
pub(super) fn end_windows() {
    let ended = limiter().end_windows(Instant::now());
    for (lines, last) in ended {
        tracing::warn!(lines, "suppressed repeated log lines; the last one was: {last}");
    }
}

fn filter(level: Option<LevelFilter>) -> Targets {
    let level = level.or_else(crate::cli::log_level);
    Targets::new()
        .with_default(level.unwrap_or(LevelFilter::WARN))
        .with_target(SERVER, level.unwrap_or(LevelFilter::INFO))
        .with_target(AUDIT, if level == Some(LevelFilter::OFF) { LevelFilter::OFF } else { LevelFilter::INFO })
        .with_target(EXIT, LevelFilter::ERROR)
}

fn limiter() -> MutexGuard<'static, Limiter> {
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
