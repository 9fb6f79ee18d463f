//! The cluster in the terms of Redis: masters with their slots, and replicas.
//!
//! A node leads some groups and follows others, but client libraries give each address one role. So an address is a
//! master if any group is led there, and only the other addresses are listed as replicas. If per-core ports are
//! enabled, those ports are the masters, and the node's port is a replica of all groups that the node follows.

use crate::address::bare_host;
use crate::membership::{NodeView, View};
use crate::reply::Reply;
use crate::slots::SLOTS;
use raftyard_node::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The unit that clients treat as a node: a node's port, or the port of one of its cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    pub(super) node: NodeId,
    pub(super) core: Option<u16>,
}

impl Endpoint {
    /// 40 hexadecimal digits, as clients expect.
    pub(super) fn id(self) -> String {
        format!("{:08x}{:032x}", self.core.map_or(0, |core| u32::from(core) + 1), self.node.0)
    }
}

/// Adjacent slots that are served at the same endpoints.
struct Range {
    slots: RangeInclusive<u16>,
    master: Endpoint,
    replicas: Vec<Endpoint>,
}

pub(super) struct Map<'a> {
    view: &'a View,
    ranges: Vec<Range>,
    masters: BTreeSet<Endpoint>,
    /// One master for each replica, because `NODES` and `SHARDS` can list only one.
    master_of: BTreeMap<Endpoint, Endpoint>,
    slots_led: usize,
}

/// The endpoint of a group's current or last leader.
fn master(view: &View, group_index: usize) -> Option<Endpoint> {
    let group = view.groups.get(group_index)?;
    let mut candidates = group.last_leader.into_iter().chain(group.members.iter().map(|(node, _)| *node));
    let node = candidates.find(|node| view.nodes.contains_key(node))?;
    let core = group.members.iter().find(|(member, _)| *member == node).map(|(_, core)| *core);
    Some(Endpoint { node, core: view.nodes[&node].core_port.and(core) })
}

impl<'a> Map<'a> {
    pub(super) fn new(view: &'a View, moved_slots: u16) -> Map<'a> {
        let served = || view.layout.served(moved_slots);
        let masters = served().filter_map(|(group_index, _)| master(view, group_index)).collect();
        let mut map = Map { view, ranges: Vec::new(), masters, master_of: BTreeMap::new(), slots_led: 0 };
        for (group_index, slots) in served() {
            let Some(master) = master(view, group_index) else { continue };
            let group = &view.groups[group_index];
            let is_up = |node| view.nodes.get(&node).is_some_and(|node| node.up);
            let followers = group.members.iter().filter(|(node, _)| *node != master.node && is_up(*node));
            let followers = followers.map(|&(node, _)| Endpoint { node, core: None });
            let replicas = followers.filter(|follower| !map.masters.contains(follower)).collect();
            map.slots_led += group.leader.map_or(0, |_| slots.len());
            map.add(Range { slots: slots.start..=slots.end - 1, master, replicas });
        }
        // If the port of a node that follows no group were listed as a master, tools would count the keys of its cores
        // twice.
        for master in &map.masters {
            let port = Endpoint { core: None, ..*master };
            if !map.masters.contains(&port) {
                map.master_of.entry(port).or_insert(*master);
            }
        }
        map
    }

    fn add(&mut self, range: Range) {
        for replica in &range.replicas {
            // The master on the next node, so that the replicas are spread.
            let distance = |master: &Endpoint| master.node.0.wrapping_sub(replica.node.0);
            let chosen = self.master_of.entry(*replica).or_insert(range.master);
            *chosen = std::cmp::min_by_key(*chosen, range.master, distance);
        }
        match self.ranges.last_mut().filter(|last| last.slots.end() + 1 == *range.slots.start()) {
            Some(last) if last.master == range.master && last.replicas == range.replicas => {
                last.slots = *last.slots.start()..=*range.slots.end();
            }
            _ => self.ranges.push(range),
        }
    }

    /// `CLUSTER SLOTS`.
    pub(super) fn slots(&self) -> Reply {
        let endpoint = |endpoint: &Endpoint| {
            let (host, port) = self.address(*endpoint);
            Reply::List(vec![Reply::text(host), Reply::Integer(port.into()), Reply::text(endpoint.id())])
        };
        let range = |range: &Range| {
            let endpoints = [&range.master].into_iter().chain(&range.replicas).map(endpoint);
            Reply::List(bounds(&range.slots).into_iter().chain(endpoints).collect())
        };
        Reply::List(self.ranges.iter().map(range).collect())
    }

    /// `CLUSTER SHARDS`.
    pub(super) fn shards(&self) -> Reply {
        let describe = |endpoint: Endpoint, role| {
            let (host, port) = self.address(endpoint);
            Reply::Map(vec![
                ("id", Reply::text(endpoint.id())),
                ("port", Reply::Integer(port.into())),
                ("ip", Reply::text(host)),
                ("endpoint", Reply::text(host)),
                ("role", Reply::text(role)),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::text(if self.node(endpoint).up { "online" } else { "fail" })),
            ])
        };
        let shard = |master: &Endpoint| {
            let replicas = self.master_of.iter().filter(|(_, of)| *of == master);
            let replicas = replicas.map(|(replica, _)| describe(*replica, "replica"));
            Reply::Map(vec![
                ("slots", Reply::List(self.slots_of(*master).flat_map(bounds).collect())),
                ("nodes", Reply::List([describe(*master, "master")].into_iter().chain(replicas).collect())),
            ])
        };
        Reply::List(self.masters.iter().map(shard).collect())
    }

    /// `CLUSTER NODES`.
    pub(super) fn nodes(&self, own: Endpoint) -> Reply {
        let line = |endpoint: Endpoint| {
            let (node, (host, port)) = (self.node(endpoint), self.address(endpoint));
            let (id, bus, epoch) = (endpoint.id(), node.ports.replication, endpoint.node);
            let myself = if endpoint == own { "myself," } else { "" };
            let (role, master) =
                self.master_of.get(&endpoint).map_or(("master", "-".to_owned()), |of| ("slave", of.id()));
            let (fail, link) = if node.up { ("", "connected") } else { (",fail", "disconnected") };
            let slots = self.slots_of(endpoint).map(|slots| match (slots.start(), slots.end()) {
                (start, end) if start == end => format!(" {start}"),
                (start, end) => format!(" {start}-{end}"),
            });
            let slots: String = slots.collect();
            format!("{id} {host}:{port}@{bus} {myself}{role}{fail} {master} 0 0 {epoch} {link}{slots}\n")
        };
        Reply::text(self.endpoints(own).into_iter().map(line).collect::<String>())
    }

    /// `CLUSTER INFO`.
    pub(super) fn state(&self, own: Endpoint) -> Reply {
        let (led, epoch) = (self.slots_led, self.view.epoch.max(1));
        let failed = usize::from(SLOTS) - led;
        Reply::text(format!(
            "cluster_state:{}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{led}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n",
            if failed == 0 { "ok" } else { "fail" },
            self.endpoints(own).len(),
            self.masters.len(),
        ))
    }

    fn endpoints(&self, own: Endpoint) -> BTreeSet<Endpoint> {
        let nodes = self.view.nodes.keys().map(|&node| Endpoint { node, core: None });
        let own = self.view.nodes.contains_key(&own.node).then_some(own);
        nodes.chain(self.masters.iter().copied()).chain(own).collect()
    }

    fn slots_of(&self, master: Endpoint) -> impl Iterator<Item = &RangeInclusive<u16>> {
        self.ranges.iter().filter(move |range| range.master == master).map(|range| &range.slots)
    }

    fn node(&self, endpoint: Endpoint) -> &'a NodeView {
        &self.view.nodes[&endpoint.node]
    }

    fn address(&self, endpoint: Endpoint) -> (&'a str, u16) {
        let NodeView { ports, core_port, .. } = self.node(endpoint);
        let own = core_port.zip(endpoint.core).and_then(|(first, core)| first.checked_add(core));
        (bare_host(&ports.clients), own.unwrap_or(ports.clients.port()))
    }
}

fn bounds(slots: &RangeInclusive<u16>) -> [Reply; 2] {
    [*slots.start(), *slots.end()].map(|slot| Reply::Integer(slot.into()))
}
