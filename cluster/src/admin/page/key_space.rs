//! A picture of the partitions in the order of their keys. If there are too many, a column shows the extremes of
//! several neighbours, so that a single hot or failed partition stays visible. Each column links to its partitions.

use super::html::{Text, Tone, percent};
use super::partitions;
use crate::admin::privacy::first_key;
use crate::catalog::Usage;
use crate::display::{counted, quoted_key};
use crate::status::{PartitionStatus, ProblemKind};
use raftyard_node::notation::{size, thousands};
use std::fmt::{self, Formatter};
use std::ops::Range;

const COLUMNS_MAX: usize = 160;
/// Maximum number of keys below the picture.
const LABELS_MAX: usize = 8;

const LEGEND: &str = r#"<p class="legend"><span class="good">healthy</span> <span class="info">moving</span>
<span class="warning">needs attention</span> <span class="critical">unavailable</span></p>"#;

/// `window` has the positions of the partitions to show, and `found` is the position of a search's result.
pub(super) fn write(
    f: &mut Formatter<'_>,
    all: &[PartitionStatus],
    window: Range<usize>,
    found: Option<usize>,
) -> fmt::Result {
    let shown = &all[window.clone()];
    if shown.is_empty() {
        return Ok(());
    }

    let per_column = shown.len().div_ceil(COLUMNS_MAX);
    let scale = peak(shown);

    f.write_str(r#"<section id="keys"><h2>Key space</h2><div class="card">"#)?;
    write_caption(f, all.len(), &window, per_column)?;
    write!(f, r#"<div class="chart"><div class="scale"><p>Size <small>up to {}</small>"#, size(scale.bytes))?;
    write!(f, r#"<p>Load <small>up to {}/s</small><p>State</div><div class="columns">"#, thousands(scale.load))?;

    for start in window.clone().step_by(per_column) {
        let positions = start..window.end.min(start + per_column);
        let is_found = found.is_some_and(|position| positions.contains(&position));
        write_column(f, all, positions, scale, is_found)?;
    }

    f.write_str("</div>")?;
    write_labels(f, shown, per_column)?;
    f.write_str("</div>")?;

    partitions::write_list(f, shown)?;
    f.write_str("</div></section>")
}

fn write_caption(f: &mut Formatter<'_>, total: usize, window: &Range<usize>, per_column: usize) -> fmt::Result {
    f.write_str(r#"<div class="caption"><p>"#)?;
    if window.len() < total {
        write!(f, r#"<a href="?#keys">Show all</a> · {} of "#, thousands(window.len() as u64))?;
    }

    write!(f, "{} in key order.", counted(total, "partition"))?;
    if per_column > 1 {
        write!(f, " A column shows the largest, the busiest and the worst of {per_column}. Select it to zoom in.")?;
    }
    write!(f, "</p>{LEGEND}</div>")
}

fn write_column(
    f: &mut Formatter<'_>,
    all: &[PartitionStatus],
    positions: Range<usize>,
    scale: Usage,
    is_found: bool,
) -> fmt::Result {
    let partitions = &all[positions.clone()];
    let Usage { bytes, load } = peak(partitions);

    let worst = partitions.iter().filter_map(|own| own.problem).min_by_key(|problem| ProblemKind::from(*problem));
    let (tone, state) = match worst {
        Some(problem) => (Tone::of(problem), problem.to_string()),
        None if partitions.iter().any(partitions::is_moving) => (Tone::Info, "moving".to_owned()),
        None => (Tone::Good, "healthy".to_owned()),
    };

    let name = match partitions {
        [only] => format!("Partition {}", only.descriptor.group),
        _ => counted(partitions.len(), "partition"),
    };
    let from = first_key(&partitions[0]).map(|key| format!(" from {}", quoted_key(key))).unwrap_or_default();
    let title = format!("{name}{from}: {}, {}/s, {state}", size(bytes), thousands(load));

    let Range { start, end } = positions;
    let mark = if is_found { " found" } else { "" };
    write!(f, r#"<a class="{tone}{mark}" href="?from={start}&amp;to={end}#keys" title="{}">"#, Text::sentence(&title))?;

    for height in [percent(bytes, scale.bytes), percent(load, scale.load)] {
        write!(f, r#"<i style="height:{height}%"></i>"#)?;
    }
    writeln!(f, "</a>")
}

/// Each label starts below the first of its columns.
fn write_labels(f: &mut Formatter<'_>, shown: &[PartitionStatus], per_column: usize) -> fmt::Result {
    let columns_per_label = shown.len().div_ceil(per_column).div_ceil(LABELS_MAX);

    f.write_str(r#"<div class="labels">"#)?;
    for partitions in shown.chunks(per_column * columns_per_label) {
        let columns = partitions.len().div_ceil(per_column);
        let key = first_key(&partitions[0]).map(quoted_key).unwrap_or_default();
        write!(f, r#"<code style="flex:{columns}">{}</code>"#, Text::name(&key))?;
    }
    f.write_str("</div>")
}

fn peak(partitions: &[PartitionStatus]) -> Usage {
    Usage {
        bytes: partitions.iter().filter_map(|partition| Some(partition.usage?.bytes)).max().unwrap_or(0),
        load: partitions.iter().map(|partition| partition.current_load).max().unwrap_or(0),
    }
}
