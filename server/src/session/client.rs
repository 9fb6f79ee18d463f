//! The command `CLIENT`.

use super::{ClientSession, USER, checked_name, help, unknown_subcommand};
use crate::commands::truncate_for_reply;
use crate::front::clients::Client;
use crate::reply::answer::SYNTAX;
use crate::reply::{OK, Reply};
use crate::request::Request;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const SUBCOMMANDS: &[&str] = &["ID", "GETNAME", "SETNAME", "SETINFO", "INFO", "LIST", "KILL", "NO-EVICT", "NO-TOUCH"];
/// Maximum number of filters in one request. Each filter is applied to every connection.
const FILTERS_MAX: usize = 8;

impl ClientSession {
    pub(crate) fn client(&mut self, request: Request<'_>) -> Result<Reply, String> {
        let arguments: Vec<_> = request.from(2).collect();
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        match (request.get(1).unwrap_or_default().to_ascii_uppercase().as_slice(), arguments.as_slice()) {
            (b"HELP", []) => Ok(help(SUBCOMMANDS)),
            (b"ID", []) => Ok(Reply::Integer(self.client.id as i64)),
            (b"GETNAME", []) => Ok(Some(&self.client.details().name)
                .filter(|name| !name.is_empty())
                .map_or(Reply::Missing, Reply::text)),
            (b"SETNAME", [name]) => set(&mut self.client.details().name, name),
            (b"SETINFO", [what, name]) if is(what, "lib-name") => set(&mut self.client.details().library, name),
            (b"SETINFO", [what, name]) if is(what, "lib-ver") => set(&mut self.client.details().library_version, name),
            // Other attributes are not shown, and nothing is ever evicted.
            (b"SETINFO", [_, _]) | (b"NO-EVICT" | b"NO-TOUCH", [_]) => Ok(OK),
            (b"INFO", []) => Ok(describe([&self.client])),
            (b"LIST", [filter, ids @ ..]) if is(filter, "id") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| number(id)).collect::<Result<BTreeSet<_>, _>>()?;
                Ok(describe(self.front.clients.list().iter().filter(|client| ids.contains(&client.id))))
            }
            (b"LIST", filters) => Ok(describe(&self.select(filters, false)?)),
            (b"KILL", [address]) => match self.kill(&[b"ADDR", address], false)? {
                0 => Err("ERR No such client".into()),
                _ => Ok(OK),
            },
            (b"KILL", filters @ [_, ..]) => self.kill(filters, true).map(Reply::Integer),
            (b"REPLY", [mode]) if is(mode, "on") => Ok(OK),
            (b"REPLY", _) => {
                // Close the connection, because the client would otherwise match later replies to the wrong requests.
                self.leaves = true;
                Err("ERR CLIENT REPLY is not supported: every request gets a reply".into())
            }
            _ => Err(unknown_subcommand(request, SUBCOMMANDS)),
        }
    }

    fn kill(&mut self, filters: &[&[u8]], skip_me: bool) -> Result<i64, String> {
        let selected = self.select(filters, skip_me)?;
        for client in &selected {
            if client.id == self.client.id {
                self.leaves = true;
            } else {
                client.kill();
            }
        }
        Ok(selected.len() as i64)
    }

    /// The clients that match all filters, which are pairs of a name and a value.
    fn select(&self, filters: &[&[u8]], mut skip_me: bool) -> Result<Vec<Arc<Client>>, String> {
        let (pairs, rest) = filters.as_chunks();
        if !rest.is_empty() || pairs.len() > FILTERS_MAX {
            return Err(SYNTAX.into());
        }
        let mut clients = self.front.clients.list();
        for [name, value] in pairs {
            match (name.to_ascii_uppercase().as_slice(), value.to_ascii_lowercase().as_slice()) {
                (b"ID", id) => number(id).map(|id| clients.retain(|client| client.id == id))?,
                (b"MAXAGE", max) => number(max).map(|max| clients.retain(|client| age(client) >= max))?,
                (b"ADDR", address) => clients.retain(|client| client.address.to_string().as_bytes() == address),
                (b"LADDR", address) => clients.retain(|client| client.local_address.to_string().as_bytes() == address),
                (b"TYPE", b"normal") | (b"USER", USER) => {}
                (b"TYPE", b"master" | b"replica" | b"slave" | b"pubsub") => clients.clear(),
                (b"TYPE", _) => return Err(format!("ERR Unknown client type '{}'", truncate_for_reply(value))),
                (b"USER", _) => return Err(format!("ERR No such user '{}'", truncate_for_reply(value))),
                (b"SKIPME", b"yes") => skip_me = true,
                (b"SKIPME", b"no") => skip_me = false,
                _ => return Err(SYNTAX.into()),
            }
        }
        clients.retain(|client| !skip_me || client.id != self.client.id);
        Ok(clients)
    }
}

fn set(field: &mut String, name: &[u8]) -> Result<Reply, String> {
    *field = checked_name(name)?;
    Ok(OK)
}

fn number(text: &[u8]) -> Result<u64, String> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| "ERR value is not an integer or out of range".into())
}

fn age(client: &Client) -> u64 {
    client.connected.elapsed().as_secs()
}

/// A line for each client. Libraries parse the fields that are always zero here.
fn describe<'a>(clients: impl IntoIterator<Item = &'a Arc<Client>>) -> Reply {
    let line = |client: &Arc<Client>| {
        let (Client { id, address, local_address, .. }, details, age) = (&**client, client.details(), age(client));
        let idle = age.saturating_sub(client.active_age.load(Ordering::Relaxed));
        let flags = match (details.queued, details.reads_anywhere) {
            (None, false) => "N",
            (None, true) => "r",
            (Some(_), false) => "x",
            (Some(_), true) => "xr",
        };
        format!(
            "id={id} addr={address} laddr={local_address} fd=0 name={} age={age} idle={idle} flags={flags} db=0 sub=0 \
             psub=0 ssub=0 multi={} qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} \
             user=default resp={} lib-name={} lib-ver={}\n",
            details.name,
            details.queued.map_or(-1, |queued| queued as i64),
            details.last_command.unwrap_or("NULL"),
            details.version as u8,
            details.library,
            details.library_version,
        )
    };
    Reply::text(clients.into_iter().map(line).collect::<String>())
}
