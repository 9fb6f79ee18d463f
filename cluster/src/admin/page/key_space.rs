//! A picture of the partitions in the order of their keys. If there are too many, a column shows the extremes of
//! several neighbours, so that a single hot or failed partition stays visible. Each column links to its partitions.

use super::html::{Text, Tone, percent, rate};
use super::labels::Labels;
use super::partitions;
use super::query::Selection;
use crate::admin::report::UNKNOWN;
use crate::display::counted;
use crate::status::{PartitionStatus, ProblemKind};
use raftyard_node::notation::{size, thousands};
use std::fmt::{self, Formatter};
use std::ops::Range;

const COLUMNS_MAX: usize = 160;
/// Maximum number of keys below the picture.
const LABELS_MAX: usize = 8;

const LEGEND: &str = r#"<p class="legend"><span class="good">healthy</span> <span class="info">moving</span>
<span class="warning">needs attention</span> <span class="critical">unavailable</span></p>"#;

/// The largest size and the highest load of some partitions. Each is `None` if it is unknown for all of them.
#[derive(Clone, Copy)]
struct Peak {
    bytes: Option<u64>,
    load: Option<u64>,
}

/// `is_partial` means that the node knows only some partitions.
pub(super) fn write(f: &mut Formatter<'_>, selection: &Selection<'_>, is_partial: bool) -> fmt::Result {
    let Selection { window, .. } = selection;
    let shown = selection.shown();
    if shown.is_empty() {
        return Ok(());
    }

    let per_column = shown.len().div_ceil(COLUMNS_MAX);
    let scale = peak(shown);
    let up_to = |value: Option<String>| value.map_or(UNKNOWN.to_owned(), |value| format!("up to {value}"));

    f.write_str(r#"<section id="keys"><h2>Key space</h2><div class="card">"#)?;
    write_caption(f, selection, per_column, is_partial)?;
    write!(f, r#"<div class="chart"><div class="scale"><p>Size <small>{}</small>"#, up_to(scale.bytes.map(size)))?;
    write!(f, r#"<p>Load <small>{}</small><p>State</div><div class="columns">"#, up_to(scale.load.map(rate)))?;

    let labels = Labels::new(shown.iter().step_by(per_column));
    for start in window.clone().step_by(per_column) {
        write_column(f, selection, start..window.end.min(start + per_column), scale, &labels)?;
    }

    f.write_str("</div>")?;
    write_labels(f, shown, per_column)?;
    f.write_str("</div>")?;

    partitions::write_list(f, selection)?;
    f.write_str("</div></section>")
}

fn write_caption(f: &mut Formatter<'_>, selection: &Selection<'_>, per_column: usize, is_partial: bool) -> fmt::Result {
    let total = selection.all.len();
    let shown = selection.window.len();

    f.write_str(r#"<div class="caption"><p>"#)?;
    if shown < total {
        write!(f, "<a {}>Show all</a> · {} of ", selection.href(0..total, selection.order), thousands(shown as u64))?;
    }

    write!(f, "{} in key order.", counted(total, "partition"))?;
    if is_partial {
        f.write_str(" The cluster has more partitions, which this node does not know.")?;
    }
    if selection.has_widened {
        f.write_str(" A partition at the edge of the selection no longer exists, so the picture has more keys.")?;
    }
    if per_column > 1 {
        write!(f, " A column shows the largest, the busiest and the worst of {per_column}. Select it to zoom in.")?;
    }
    write!(f, "</p>{LEGEND}</div>")
}

fn write_column(
    f: &mut Formatter<'_>,
    selection: &Selection<'_>,
    positions: Range<usize>,
    scale: Peak,
    labels: &Labels<'_>,
) -> fmt::Result {
    let partitions = &selection.all[positions.clone()];
    let Peak { bytes, load } = peak(partitions);

    let worst = partitions.iter().filter_map(|own| own.problem).min_by_key(|problem| ProblemKind::from(*problem));
    let (tone, state) = match worst {
        Some(problem) => (Tone::of(problem), problem.to_string()),
        None if partitions.iter().any(|own| own.is_full) => (Tone::Warning, "full".to_owned()),
        None if partitions.iter().any(partitions::is_moving) => (Tone::Info, "moving".to_owned()),
        None => (Tone::Good, "healthy".to_owned()),
    };

    let name = match partitions {
        [only] => format!("Partition {}", only.descriptor.group),
        _ => counted(partitions.len(), "partition"),
    };
    let from = labels.get(&partitions[0]).map(|key| format!(" from {key}")).unwrap_or_default();
    let size = bytes.map_or("size unknown".to_owned(), size);
    let rate = load.map_or("load unknown".to_owned(), rate);

    let title = format!("{name}{from}: {size}, {rate}, {state}");
    let mark = if selection.found.is_some_and(|position| positions.contains(&position)) { " found" } else { "" };
    let href = selection.href(positions, selection.order);
    write!(f, r#"<a class="{tone}{mark}" {href} title="{}">"#, Text::sentence(&title))?;

    for (value, scale) in [(bytes, scale.bytes), (load, scale.load)] {
        match value.zip(scale) {
            Some((value, scale)) => write!(f, r#"<i style="height:{}%"></i>"#, percent(value, scale))?,
            None => f.write_str(r#"<i class="unknown"></i>"#)?,
        }
    }
    writeln!(f, "</a>")
}

/// Each label starts below the first of its columns.
fn write_labels(f: &mut Formatter<'_>, shown: &[PartitionStatus], per_column: usize) -> fmt::Result {
    let per_label = per_column * shown.len().div_ceil(per_column).div_ceil(LABELS_MAX);
    let labels = Labels::new(shown.iter().step_by(per_label));

    f.write_str(r#"<div class="labels">"#)?;
    for partitions in shown.chunks(per_label) {
        let columns = partitions.len().div_ceil(per_column);
        let key = labels.get(&partitions[0]).unwrap_or_default();
        write!(f, r#"<code style="flex:{columns}">{}</code>"#, Text::sentence(key))?;
    }
    f.write_str("</div>")
}

fn peak(partitions: &[PartitionStatus]) -> Peak {
    Peak {
        bytes: partitions.iter().filter_map(|partition| Some(partition.usage?.bytes)).max(),
        load: partitions.iter().filter_map(|partition| partition.leader.map(|_| partition.current_load)).max(),
    }
}
