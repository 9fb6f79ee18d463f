//! The parts of a log line, for structured loggers.

use crate::values::{Arena, Text};
use std::fmt::Debug;
use tracing::field::{Field, Visit};

/// A log line whose fields are separate from its text. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct LogLine {
    /// The message without the fields.
    text: Text,
    fields: *const *const LogField,
    field_count: usize,
}

/// A field of a log line, such as `group` with the value `7`. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct LogField {
    name: Text,
    value: Text,
}

impl LogLine {
    /// `dropped` is the number of lines that the subscriber has missed before this line.
    pub(crate) fn new(event: &tracing::Event<'_>, dropped: u64, arena: &mut Arena) -> LogLine {
        let mut parts = Parts::default();
        event.record(&mut parts);
        if dropped > 0 {
            parts.fields.push(("dropped_lines", dropped.to_string()));
        }

        let (fields, field_count) = arena
            .list(parts.fields, |(name, value), arena| LogField { name: arena.text(name), value: arena.text(value) });
        LogLine { text: arena.text(parts.text), fields, field_count }
    }
}

#[derive(Default)]
struct Parts {
    text: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for Parts {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let value = format!("{value:?}");
        match field.name() {
            "message" => self.text = value,
            name => self.fields.push((name, value)),
        }
    }
}
