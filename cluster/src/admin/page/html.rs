//! The elements that all sections of the page use.

use crate::status::ProblemKind;
use raftyard_node::notation::thousands;
use std::fmt::{self, Display, Formatter, Write};

/// Escapes a text for an element or for an attribute in double quotes, and limits its length.
pub(super) struct Text<'a> {
    text: &'a str,
    chars_max: usize,
}

impl<'a> Text<'a> {
    pub(super) const fn name(text: &'a str) -> Text<'a> {
        Text { text, chars_max: 80 }
    }

    pub(super) const fn sentence(text: &'a str) -> Text<'a> {
        Text { text, chars_max: 600 }
    }

    pub(super) const fn long(text: &'a str) -> Text<'a> {
        Text { text, chars_max: 4096 }
    }
}

impl Display for Text<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut chars = self.text.chars();

        for letter in chars.by_ref().take(self.chars_max) {
            match letter {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&#34;")?,
                _ if letter.is_control() => f.write_char(' ')?,
                _ => f.write_char(letter)?,
            }
        }
        if chars.next().is_some() { f.write_char('…') } else { Ok(()) }
    }
}

/// The colour of an element. It is displayed as the name of a CSS class.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Info,
    Warning,
    Critical,
}

impl Tone {
    pub(super) fn of(problem: impl Into<ProblemKind>) -> Tone {
        if problem.into().is_critical() { Tone::Critical } else { Tone::Warning }
    }
}

impl Display for Tone {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Tone::Good => "good",
            Tone::Info => "info",
            Tone::Warning => "warning",
            Tone::Critical => "critical",
        })
    }
}

pub(super) fn badge(tone: Tone, label: impl Display) -> String {
    format!(r#"<span class="badge {tone}">{}</span>"#, Text::name(&label.to_string()))
}

pub(super) fn bar(tone: Tone, part: u64, whole: u64) -> String {
    format!(r#"<div class="bar {tone}"><i style="width:{}%"></i></div>"#, percent(part, whole))
}

pub(super) fn rate(per_second: u64) -> String {
    thousands(per_second) + "/s"
}

/// Rounds up, so that a small value stays visible.
pub(super) fn percent(part: u64, whole: u64) -> u128 {
    (u128::from(part) * 100).div_ceil(whole.max(1).into()).min(100)
}

/// Writes a table whose cells are HTML.
pub(super) fn write_table<const N: usize>(
    f: &mut Formatter<'_>,
    class: &str,
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> fmt::Result {
    write!(f, r#"<div class="scroll"><table class="{class}"><thead><tr><th>{}<tbody>"#, headings.join("<th>"))?;
    for row in rows {
        writeln!(f, "<tr><td>{}", row.join("<td>"))?;
    }
    f.write_str("</table></div>")
}

/// Notes that a list has been cut, if that is the case.
pub(super) fn write_remainder(f: &mut Formatter<'_>, count: usize, shown_max: usize) -> fmt::Result {
    match count.saturating_sub(shown_max) {
        0 => Ok(()),
        hidden => write!(f, r#"<p class="note">{} more not shown.</p>"#, thousands(hidden as u64)),
    }
}
