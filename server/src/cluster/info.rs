//! `INFO`, by section.

use crate::front::Frontend;
use crate::front::clients::Client;
use crate::front::counters::Totals;
use crate::membership::View;
use crate::reply::Reply;
use crate::request::Request;
use futures_lite::future::Boxed;
use raftyard_terminal::memory::resident_bytes;
use std::fmt::Display;
use std::sync::Arc;

/// Client libraries infer from this version which commands exist.
const REDIS_VERSION: &str = "7.0.0";

type Section = (&'static str, fn(&InfoSources) -> String);

const SECTIONS: [Section; 8] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", |_| lines(&[("loading", &0), ("aof_enabled", &1)])),
    ("Stats", stats),
    ("Replication", replication),
    ("Cluster", |_| lines(&[("cluster_enabled", &1)])),
    ("Keyspace", keyspace),
];

struct InfoSources {
    front: Arc<Frontend>,
    client: Arc<Client>,
    view: Arc<View>,
    totals: Totals,
}

pub(crate) fn info(front: Arc<Frontend>, client: Arc<Client>, request: Request<'_>) -> Boxed<Reply> {
    let asked = |name: &str| request.from(1).any(|asked| asked.eq_ignore_ascii_case(name.as_bytes()));
    let all = request.len() == 1 || ["all", "default", "everything"].into_iter().any(asked);
    let sections: Vec<_> = SECTIONS.into_iter().filter(|(name, _)| all || asked(name)).collect();
    Box::pin(async move {
        let view = front.membership.fresh_view().await;
        let facts = InfoSources { totals: front.counters.totals(), front, client, view };
        let texts: Vec<_> = sections.iter().map(|(name, text)| format!("# {name}\r\n{}", text(&facts))).collect();
        Reply::text(texts.join("\r\n"))
    })
}

fn lines(fields: &[(&str, &dyn Display)]) -> String {
    fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}

fn server(InfoSources { front, client, .. }: &InfoSources) -> String {
    let uptime = front.started.elapsed().as_secs();
    lines(&[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &"cluster"),
        ("raftyard_version", &env!("CARGO_PKG_VERSION")),
        ("node", &front.membership.own()),
        ("process_id", &std::process::id()),
        ("thread", &std::thread::current().name().unwrap_or_default()),
        ("tcp_port", &client.local_address.port()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / (24 * 60 * 60))),
    ])
}

fn clients(InfoSources { front, totals, .. }: &InfoSources) -> String {
    lines(&[
        ("connected_clients", &totals.connections),
        ("maxclients", &front.limits.connections_max),
        ("blocked_clients", &0),
        ("in_flight_bytes", &totals.in_flight_bytes),
        ("unread_reply_bytes", &totals.reply_bytes),
    ])
}

fn memory(InfoSources { front, .. }: &InfoSources) -> String {
    let (memory, resident) = (front.membership.memory.summary(), resident_bytes());
    let human = |bytes: u64| format!("{:.2}M", bytes as f64 / f64::from(1 << 20));
    lines(&[
        ("used_memory", &resident),
        ("used_memory_human", &human(resident)),
        ("used_memory_rss", &resident),
        ("used_memory_dataset", &memory.used_bytes),
        // Redis subtracts this field from `used_memory` before it compares the result with `maxmemory`.
        ("mem_not_counted_for_evict", &resident.saturating_sub(memory.used_bytes)),
        ("used_memory_replay", &memory.replay_bytes),
        ("maxmemory", &memory.limit_bytes),
        ("maxmemory_human", &human(memory.limit_bytes)),
        ("maxmemory_policy", &"noeviction"),
        ("stored_keys", &memory.keys),
        ("stored_keys_with_expiry", &memory.expiring_keys),
        ("oom_rejected_writes", &memory.rejected_writes),
    ])
}

fn stats(InfoSources { totals, .. }: &InfoSources) -> String {
    lines(&[
        ("total_connections_received", &totals.accepted),
        ("total_commands_processed", &totals.reads.outcomes.iter().chain(&totals.writes.outcomes).sum::<u64>()),
        ("rejected_connections", &totals.rejected),
    ])
}

fn replication(InfoSources { front, view, .. }: &InfoSources) -> String {
    let own = Some(front.membership.own());
    let led = || view.groups.iter().filter(|group| group.leader == own);
    lines(&[
        ("role", &"master"),
        ("nodes", &view.nodes.len()),
        ("groups", &view.groups.len()),
        ("groups_led", &led().count()),
        ("groups_led_for_others", &led().filter(|group| group.preferred_leader != own).count()),
        ("groups_without_leader", &view.groups.iter().filter(|group| group.leader.is_none()).count()),
    ])
}

fn keyspace(InfoSources { front, client, .. }: &InfoSources) -> String {
    match front.groups().map(|groups| groups.store.keyspace(client.core)) {
        None | Some((0, _)) => String::new(),
        Some((keys, expiring)) => format!("db0:keys={keys},expires={expiring},avg_ttl=0\r\n"),
    }
}
