//! `CONFIG GET`: the node's settings under the names that tools for Redis ask for.

use crate::front::Frontend;
use crate::front::clients::Client;
use crate::machine::glob::Glob;
use crate::reply::Reply;
use crate::request::Request;
use crate::session::{help, unknown_subcommand};
use raftyard_node::settings::Durability;

const SUBCOMMANDS: &[&str] = &["GET", "HELP"];
/// Maximum size of a request. Each pattern in the request is matched against every name.
const REQUEST_BYTES_MAX: usize = 4096;

pub(crate) fn config(front: &Frontend, client: &Client, request: Request<'_>) -> Reply {
    match (request.get(1).unwrap_or_default().to_ascii_uppercase().as_slice(), request.len()) {
        (b"GET", _) if request.bytes() > REQUEST_BYTES_MAX => Reply::error(format!(
            "ERR CONFIG GET accepts at most {REQUEST_BYTES_MAX} bytes of patterns: use * to get all settings"
        )),
        (b"GET", 3..) => {
            let patterns: Vec<_> = request.from(2).map(<[u8]>::to_ascii_lowercase).collect();
            let mut settings = settings(front, client);
            settings.retain(|(name, _)| patterns.iter().any(|pattern| Glob::new(pattern).matches(name.as_bytes())));
            Reply::Map(settings)
        }
        (b"SET" | b"REWRITE", _) => {
            Reply::error("ERR clients cannot change settings: use flags, environment variables or the --config file")
        }
        (b"HELP", 2) => help(SUBCOMMANDS),
        _ => Reply::error(unknown_subcommand(request, SUBCOMMANDS)),
    }
}

fn settings(front: &Frontend, client: &Client) -> Vec<(&'static str, Reply)> {
    let number = |number: usize| Reply::text(number.to_string());
    vec![
        ("appendfsync", Reply::text(if front.durability == Durability::Sync { "always" } else { "no" })),
        ("appendonly", Reply::text("yes")),
        ("cluster-enabled", Reply::text("yes")),
        ("cluster-require-full-coverage", Reply::text("no")),
        ("databases", number(1)),
        ("maxclients", number(front.limits.connections_max)),
        ("maxmemory", Reply::text(front.membership.memory.summary().limit_bytes.to_string())),
        ("maxmemory-policy", Reply::text("noeviction")),
        ("notify-keyspace-events", Reply::text("")),
        ("port", number(client.local_address.port().into())),
        ("proto-max-bulk-len", number(front.limits.request_bytes_max)),
        ("save", Reply::text("")),
        ("timeout", number(0)),
    ]
}
