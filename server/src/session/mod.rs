//! The settings of a client's connection, and the commands that change them.

mod client;
mod login;
mod operations;

use super::commands::truncate_for_reply;
use super::front::Frontend;
use super::front::clients::Client;
use super::reply::{Reply, Version};
use super::request::Request;
use crate::reply::answer::SYNTAX;
use login::Login;
use std::sync::Arc;
use std::time::Instant;

/// Maximum length of a connection's name, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// The only user.
const USER: &[u8] = b"default";

/// The settings of one connection.
pub(super) struct ClientSession {
    front: Arc<Frontend>,
    client: Arc<Client>,
    pub(super) version: Version,
    login: Login,
    /// When it was opened or reset.
    started_at: Instant,
    /// Whether the connection closes after the current request.
    pub(super) leaves: bool,
}

impl ClientSession {
    pub(super) fn new(front: Arc<Frontend>, client: Arc<Client>) -> ClientSession {
        ClientSession {
            login: Login::new(&front),
            started_at: client.connected,
            front,
            client,
            version: Version::default(),
            leaves: false,
        }
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.login.role.is_some()
    }

    /// Whether the time for authentication has expired.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        !self.is_authenticated() && now - self.started_at >= self.front.limits.client_timeout
    }

    pub(super) fn reset(&mut self) -> Reply {
        self.client.details().name.clear();
        (self.version, self.login) = (Version::default(), Login::new(&self.front));
        self.started_at = Instant::now();
        Reply::Word("RESET")
    }

    pub(super) fn auth(&mut self, request: Request<'_>) -> Result<Reply, String> {
        match [1, 2, 3].map(|index| request.get(index)) {
            [None, ..] => Err("ERR wrong number of arguments for 'auth' command".into()),
            [Some(password), None, _] => self.login.with_password(&self.front, USER, password),
            [Some(user), Some(password), None] => self.login.with_user(&self.front, user, password),
            _ => Err(SYNTAX.into()),
        }
    }

    pub(super) fn hello(&mut self, request: Request<'_>) -> Result<Reply, String> {
        let version = match request.get(1) {
            None => self.version,
            Some(b"2") => Version::Resp2,
            Some(b"3") => Version::Resp3,
            Some(_) => return Err("NOPROTO unsupported protocol version: use 2 or 3".into()),
        };
        let (mut options, mut name, mut login) = (request.from(2), None, None);
        while let Some(option) = options.next() {
            let error = || format!("ERR Syntax error in HELLO option '{}'", truncate_for_reply(option));
            let mut value = || options.next().ok_or_else(error);
            match option.to_ascii_uppercase().as_slice() {
                b"SETNAME" => name = Some(checked_name(value()?)?),
                b"AUTH" => login = Some((value()?, value()?)),
                _ => return Err(error()),
            }
        }
        if let Some((user, password)) = login {
            self.login.with_password(&self.front, user, password)?;
        }
        if !self.is_authenticated() {
            return Err("NOAUTH HELLO needs the password: send AUTH first, or HELLO 3 AUTH default <password>".into());
        }
        self.version = version;
        if let Some(name) = name {
            self.client.details().name = name;
        }
        Ok(Reply::Map(vec![
            ("server", Reply::text("raftyard")),
            ("version", Reply::text(env!("CARGO_PKG_VERSION"))),
            ("proto", Reply::Integer(version as i64)),
            ("id", Reply::Integer(self.client.id as i64)),
            ("mode", Reply::text("cluster")),
            ("role", Reply::text("master")),
            ("modules", Reply::List(Vec::new())),
        ]))
    }
}

fn checked_name(name: &[u8]) -> Result<String, String> {
    if name.len() > NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
        return Err(format!(
            "ERR Client names can have at most {NAME_BYTES_MAX} characters and cannot contain spaces or special \
             characters"
        ));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

/// The error for a request whose subcommand is none of `known`.
pub(super) fn unknown_subcommand(request: Request<'_>, known: &[&str]) -> String {
    let name = truncate_for_reply(request.get(1).unwrap_or_default());
    format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'; the supported subcommands are {}",
        known.join(", ")
    )
}

/// The reply to the subcommand `HELP`.
pub(super) fn help(known: &[&'static str]) -> Reply {
    Reply::List(known.iter().copied().map(Reply::Word).collect())
}
