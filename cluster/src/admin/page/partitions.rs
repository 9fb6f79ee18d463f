//! The tables of partitions and of quarantined replicas, and the result of a search.

use super::html::{Text, Tone, badge, rate, write_remainder, write_table};
use super::labels::{Labels, quoted};
use super::query::{Order, Selection};
use crate::admin::privacy::HIDDEN;
use crate::admin::report::{self, UNKNOWN};
use crate::scheduler::OperationState;
use crate::status::{ClusterStatus, PartitionStatus, ProblemKind};
use raftyard_node::Member;
use raftyard_node::notation::size;
use std::cmp::Reverse;
use std::fmt::{self, Formatter};

const ROWS_MAX: usize = 25;
/// The number of partitions on each side of a search's result that its link shows.
const NEIGHBOURS: usize = ROWS_MAX / 2;

/// Each heading, and the order that it selects.
const COLUMNS: [(&str, Option<Order>); 6] = [
    ("Partition", None),
    ("First key", Some(Order::Key)),
    ("Size", Some(Order::Size)),
    ("Load", Some(Order::Load)),
    ("Replicas on nodes", None),
    ("State", Some(Order::State)),
];

pub(super) fn write_list(f: &mut Formatter<'_>, selection: &Selection<'_>) -> fmt::Result {
    let is_cut = selection.shown().len() > ROWS_MAX;
    let mut listed: Vec<&PartitionStatus> = selection.shown().iter().collect();
    let ranking = sort(&mut listed, selection.order, is_cut);
    listed.truncate(ROWS_MAX);

    let headings = COLUMNS.map(|(name, order)| {
        let Some(order) = order else { return name.to_owned() };
        let href = selection.href(selection.window.clone(), order);
        format!(r#"<a {href} aria-current="{}">{name}</a>"#, order == selection.order)
    });
    let labels = Labels::new(listed.iter().copied());

    let rows = listed.into_iter().map(|partition| row(partition, &labels));
    write_table(f, "partitions", headings.each_ref().map(String::as_str), rows)?;
    if is_cut {
        write!(f, r#"<p class="note">The table has the {ROWS_MAX} {ranking} partitions of the picture. "#)?;
        f.write_str("Select a heading to sort them.</p>")?;
    }
    Ok(())
}

/// Sorts partitions that are in the order of their keys, and returns a description of the first ones.
fn sort(partitions: &mut [&PartitionStatus], order: Order, is_cut: bool) -> &'static str {
    partitions.sort_by_cached_key(|partition| {
        let bytes = partition.usage.unwrap_or_default().bytes;
        let problem = partition.problem.filter(|_| order == Order::State).map(ProblemKind::from);
        let weight = match order {
            Order::Size => (bytes, partition.current_load),
            Order::Load => (partition.current_load, bytes),
            Order::State if is_cut => (partition.current_load, bytes),
            Order::State | Order::Key => (0, 0),
        };
        (problem.is_none(), problem, Reverse(weight))
    });

    match order {
        Order::State => "worst or busiest",
        Order::Key => "leftmost",
        Order::Size => "largest",
        Order::Load => "busiest",
    }
}

pub(super) fn write_search_result(f: &mut Formatter<'_>, selection: &Selection<'_>, key: &[u8]) -> fmt::Result {
    write!(f, r#"<section id="found" class="card"><p>The key {} "#, whole_key(key))?;
    let Some(position) = selection.found else {
        return f.write_str("is in no partition that this node knows.</p></section>");
    };

    let partition = &selection.all[position];
    let range = &partition.descriptor.range;
    let start = whole_key(&range.start);
    let end = range.end.as_ref().map_or("has no end".to_owned(), |end| format!("ends before {}", whole_key(end)));
    write!(f, "is in <strong>partition {}</strong>, which starts at {start} and {end}. ", partition.descriptor.group)?;

    let neighbours = position.saturating_sub(NEIGHBOURS)..position + NEIGHBOURS + 1;
    write!(f, "<a {}>Show its neighbours</a></p>", selection.href(neighbours, selection.order))?;

    let labels = Labels::new(selection.all.iter().skip(position.saturating_sub(1)).take(3));
    write_table(f, "partitions", COLUMNS.map(|(name, _)| name), [row(partition, &labels)])?;
    f.write_str("</section>")
}

fn whole_key(key: &[u8]) -> String {
    format!("<code>{}</code>", Text::long(&quoted(key)))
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
    write_table(f, "replicas", ["Partition", "State", "Node", "Reason", "The store's error"], rows)?;
    write_remainder(f, replicas.len(), ROWS_MAX)?;
    f.write_str("</div></section>")
}

pub(super) fn is_moving(partition: &PartitionStatus) -> bool {
    partition.operation.as_ref().is_some_and(|operation| operation.state == OperationState::Running)
}

fn row(partition: &PartitionStatus, labels: &Labels<'_>) -> [String; 6] {
    let mut members = partition.members.members().to_vec();
    members.sort_by_key(|member| (Some(member.node) != partition.leader, member.node));

    [
        partition.descriptor.group.to_string(),
        format!("<code>{}</code>", Text::sentence(labels.get(partition).unwrap_or(HIDDEN))),
        partition.usage.map_or(UNKNOWN.to_owned(), |usage| size(usage.bytes)),
        if partition.leader.is_some() { rate(partition.current_load) } else { UNKNOWN.to_owned() },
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
        None if partition.is_full => badge(Tone::Warning, "full"),
        None if is_moving(partition) => badge(Tone::Info, "moving"),
        None => "healthy".to_owned(),
    }
}
