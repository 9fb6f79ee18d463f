//! The tables of partitions and of quarantined replicas, and the result of a search.

use super::html::{Text, Tone, badge, write_remainder, write_table};
use crate::admin::report;
use crate::scheduler::OperationState;
use crate::status::{ClusterStatus, PartitionStatus, ProblemKind};
use raftyard_node::Member;
use raftyard_node::notation::{size, thousands};
use std::cmp::Reverse;
use std::fmt::{self, Formatter};

const ROWS_MAX: usize = 25;
/// The number of partitions on each side of a search's result that its link shows.
const NEIGHBOURS: usize = ROWS_MAX / 2;

const HEADINGS: [&str; 6] = ["Partition", "First key", "Size", "Load", "Replicas on nodes", "State"];

pub(super) fn write_list(f: &mut Formatter<'_>, partitions: &[PartitionStatus]) -> fmt::Result {
    let mut listed: Vec<&PartitionStatus> = partitions.iter().collect();
    listed.sort_by_cached_key(|partition| {
        let weight = (partition.current_load, partition.usage.unwrap_or_default().bytes);
        let rank = (partitions.len() > ROWS_MAX).then_some(Reverse(weight));
        (partition.problem.is_none(), partition.problem.map(ProblemKind::from), rank)
    });

    write_table(f, HEADINGS, listed.into_iter().take(ROWS_MAX).map(row))?;
    if partitions.len() > ROWS_MAX {
        write!(f, r#"<p class="note">The table has the {ROWS_MAX} worst or busiest partitions of the picture.</p>"#)?;
    }
    Ok(())
}

pub(super) fn write_search_result(
    f: &mut Formatter<'_>,
    status: &ClusterStatus,
    key: &[u8],
    found: Option<usize>,
) -> fmt::Result {
    write!(f, r#"<section id="found" class="card"><p>The key {} "#, whole_key(key))?;
    let Some(position) = found else { return f.write_str("is in no partition that this node knows.</p></section>") };

    let partition = &status.partitions[position];
    let range = &partition.descriptor.range;
    let start = whole_key(&range.start);
    let end = range.end.as_ref().map_or("has no end".to_owned(), |end| format!("ends before {}", whole_key(end)));
    write!(f, "is in <strong>partition {}</strong>, which starts at {start} and {end}. ", partition.descriptor.group)?;

    let from = position.saturating_sub(NEIGHBOURS);
    let to = position + NEIGHBOURS + 1;
    write!(f, r#"<a href="?from={from}&amp;to={to}#keys">Show its neighbours</a></p>"#)?;

    write_table(f, HEADINGS, [row(partition)])?;
    f.write_str("</section>")
}

fn whole_key(key: &[u8]) -> String {
    format!("<code>\"{}\"</code>", Text::long(&key.escape_ascii().to_string()))
}

pub(super) fn write_quarantined(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let replicas = report::quarantined(status);
    if replicas.is_empty() {
        return Ok(());
    }

    let rows = replicas.iter().take(ROWS_MAX).map(|(partition, replica)| {
        [
            partition.descriptor.group.to_string(),
            state(partition),
            replica.node.to_string(),
            replica.reason.to_string(),
            Text::sentence(&replica.error).to_string(),
        ]
    });

    f.write_str(r#"<section id="quarantined"><h2>Quarantined replicas</h2><div class="card">"#)?;
    write_table(f, ["Partition", "State", "Node", "Reason", "The store's error"], rows)?;
    write_remainder(f, replicas.len(), ROWS_MAX)?;
    f.write_str("</div></section>")
}

pub(super) fn is_moving(partition: &PartitionStatus) -> bool {
    partition.operation.as_ref().is_some_and(|operation| operation.state == OperationState::Running)
}

fn row(partition: &PartitionStatus) -> [String; 6] {
    let mut members = partition.members.members().to_vec();
    members.sort_by_key(|member| (Some(member.node) != partition.leader, member.node));

    [
        partition.descriptor.group.to_string(),
        format!("<code>{}</code>", Text::sentence(&report::first_key(partition))),
        partition.usage.map(|usage| size(usage.bytes)).unwrap_or_default(),
        thousands(partition.current_load) + "/s",
        members.into_iter().map(|member| replica(partition, member)).collect::<Vec<_>>().join(" "),
        state(partition),
    ]
}

fn replica(partition: &PartitionStatus, member: Member) -> String {
    let node = member.node;
    let roles = [
        (partition.differing.contains(&node), Tone::Warning, "quarantined"),
        (partition.unavailable.contains(&node), Tone::Critical, "unavailable"),
        (partition.leader == Some(node), Tone::Good, "leader"),
        (partition.members.is_learner(member.replica), Tone::Info, "joining"),
        (partition.catching_up.contains(&node), Tone::Info, "catching up"),
    ];

    match roles.into_iter().find(|(applies, ..)| *applies) {
        Some((_, tone, role)) => badge(tone, format_args!("{node}: {role}")),
        None => format!(r#"<span class="badge">{node}</span>"#),
    }
}

fn state(partition: &PartitionStatus) -> String {
    match partition.problem {
        Some(problem) => badge(Tone::of(problem), problem),
        None if is_moving(partition) => badge(Tone::Info, "moving"),
        None => "healthy".to_owned(),
    }
}
