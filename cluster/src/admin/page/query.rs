//! The parameters in the page's address: a key to find, the part of the key space to show, and the order of its table.

use crate::admin::keys::unescape;
use crate::status::PartitionStatus;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use raftyard_node::GroupId;
use std::ops::Range;

/// Maximum length of a searched key in a link. The links name the partition of a longer key instead.
const LINKED_KEY_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(in crate::admin) struct Query {
    /// The key as the operator has typed it.
    pub(super) typed: String,
    pub(super) key: Option<Vec<u8>>,
    /// The partition to mark if there is no key.
    marked: Option<GroupId>,
    /// The edges of the picture. A partition keeps its first key for as long as it exists, so its id stands for that
    /// key, which may be long or hidden. Each edge has a second id, one partition further out, in case of a merge.
    start: Vec<GroupId>,
    end: Vec<GroupId>,
    order: Order,
}

/// The order of the table of partitions.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Order {
    /// The worst partitions first. The others follow by their load, or by their keys if the table has all of them.
    #[default]
    State,
    Key,
    Size,
    Load,
}

/// The part of the key space that the page shows, and the links to other parts.
pub(super) struct Selection<'a> {
    pub(super) all: &'a [PartitionStatus],
    /// The positions of the partitions to show.
    pub(super) window: Range<usize>,
    /// Whether the window has more keys than its link had, because a partition at its edge no longer exists.
    pub(super) has_widened: bool,
    /// The position of a search's result.
    pub(super) found: Option<usize>,
    pub(super) order: Order,
    /// The parameter that keeps the search.
    search: Option<String>,
}

impl Query {
    /// Ignores unknown and invalid parameters.
    pub(in crate::admin) fn parse(text: &str) -> Query {
        let mut query = Query::default();
        let groups = |value: &str| value.split('-').take(2).filter_map(|id| id.parse().ok().map(GroupId)).collect();

        for (name, value) in text.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "key" => {
                    let typed: Vec<u8> = percent_decode_str(&value.replace('+', " ")).collect();
                    query.key = Some(unescape(&typed));
                    query.typed =
                        str::from_utf8(&typed).map_or_else(|_| typed.escape_ascii().to_string(), str::to_owned);
                }
                "mark" => query.marked = value.parse().ok().map(GroupId),
                "start" => query.start = groups(value),
                "end" => query.end = groups(value),
                "sort" => query.order = Order::ALL.into_iter().find(|order| order.name() == value).unwrap_or_default(),
                _ => {}
            }
        }
        query
    }

    /// Only a caller who `may_search` gets the key back in the links.
    pub(super) fn select<'a>(&self, all: &'a [PartitionStatus], may_search: bool) -> Selection<'a> {
        let position = |group: &GroupId| all.iter().position(|partition| partition.descriptor.group == *group);
        let is_gone = |edge: &[GroupId]| edge.first().is_some_and(|group| position(group).is_none());

        let start = self.start.iter().find_map(position).unwrap_or(0);
        let end = self.end.iter().find_map(position).unwrap_or(all.len());
        let has_widened = is_gone(&self.start) || is_gone(&self.end);
        let window = if start < end { start..end } else { 0..all.len() };

        // Just after a split, the parent may still list the child's range.
        let key = self.key.as_ref().filter(|_| may_search);
        let found = match key {
            Some(key) => all.iter().rposition(|partition| partition.descriptor.range.contains(key)),
            None => self.marked.as_ref().and_then(position),
        };

        let by_key = key.map(|_| format!("key={}", utf8_percent_encode(&self.typed, NON_ALPHANUMERIC)));
        let by_id = found.map(|position| format!("mark={}", all[position].descriptor.group));
        let search = by_key.filter(|parameter| parameter.len() <= LINKED_KEY_BYTES_MAX).or(by_id);

        Selection { all, window, has_widened, found, order: self.order, search }
    }
}

impl Order {
    const ALL: [Order; 4] = [Order::State, Order::Key, Order::Size, Order::Load];

    const fn name(self) -> &'static str {
        match self {
            Order::State => "state",
            Order::Key => "key",
            Order::Size => "size",
            Order::Load => "load",
        }
    }
}

impl<'a> Selection<'a> {
    pub(super) fn shown(&self) -> &'a [PartitionStatus] {
        &self.all[self.window.clone()]
    }

    /// Returns the attribute of a link that shows these positions in this order, and keeps the search.
    pub(super) fn href(&self, window: Range<usize>, order: Order) -> String {
        let edge = |name: &str, positions: [usize; 2]| {
            let partitions = positions.into_iter().filter_map(|position| self.all.get(position));
            let ids: Vec<String> = partitions.map(|partition| partition.descriptor.group.to_string()).collect();
            format!("{name}={}", ids.join("-"))
        };

        let mut parameters = Vec::from_iter(self.search.clone());
        if window.start > 0 {
            parameters.push(edge("start", [window.start, window.start - 1]));
        }
        if window.end < self.all.len() {
            parameters.push(edge("end", [window.end, window.end + 1]));
        }
        if order != Order::default() {
            parameters.push(format!("sort={}", order.name()));
        }
        format!(r#"href="?{}#keys""#, parameters.join("&amp;"))
    }
}
