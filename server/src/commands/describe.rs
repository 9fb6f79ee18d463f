//! `COMMAND`, from which clients learn where the keys of a request are, and the errors for commands that don't exist.

use crate::machine::calls::table::{Action, Control, GROUPS, Spec, find};
use crate::machine::calls::{Words, truncate_for_reply, wrong_arity};
use crate::machine::glob::Glob;
use crate::reply::Reply;
use crate::reply::answer::{ErrorText, SYNTAX};
use bytes::Bytes;

/// Maximum number of command names in one request. A description is much larger than a name.
const NAMES_MAX: usize = 1024;
/// Maximum number of arguments that an error quotes.
const QUOTED_MAX: usize = 4;

/// The Redis features that this server does not support, with their common commands.
const UNSUPPORTED: [(&str, &str); 5] = [
    (
        "lists",
        "lpush rpush lpushx rpushx lpop rpop blpop brpop llen lrange lindex linsert lset lrem ltrim lpos lmove \
               blmove lmpop blmpop rpoplpush brpoplpush",
    ),
    ("sets", "sadd srem smembers sismember smismember scard spop srandmember smove sscan sinter sunion sdiff"),
    (
        "sorted sets",
        "zadd zrem zcard zcount zscore zincrby zrank zrevrank zrange zrevrange zrangebyscore zscan zpopmin \
                     zpopmax bzpopmin bzpopmax zrevrangebyscore zremrangebyscore zremrangebyrank",
    ),
    ("streams", "xadd xread xreadgroup xrange xrevrange xlen xdel xtrim xack xgroup xinfo xpending xclaim xautoclaim"),
    ("publish/subscribe", "publish subscribe unsubscribe psubscribe punsubscribe spublish ssubscribe pubsub"),
];

pub(super) fn unknown(words: Words<'_>) -> ErrorText {
    let name = truncate_for_reply(words[0]);
    let is_among = |names: &str| names.split(' ').any(|known| known.eq_ignore_ascii_case(&name));
    if let Some((family, _)) = UNSUPPORTED.iter().find(|(_, names)| is_among(names)) {
        return format!("ERR unknown command '{name}': Raftyard has strings and hashes, and no {family}").into();
    }
    let quoted: String =
        words[1..].iter().take(QUOTED_MAX).map(|word| format!("'{}' ", truncate_for_reply(word))).collect();
    format!("ERR unknown command '{name}', with args beginning with: {quoted}").into()
}

pub(super) fn unknown_subcommand(command: &str, name: &[u8]) -> ErrorText {
    format!("ERR unknown subcommand '{}'. Try {command} HELP.", truncate_for_reply(name)).into()
}

pub(super) fn help(subcommands: &[&'static str]) -> Reply {
    Reply::List(["Subcommands:"].iter().chain(subcommands).copied().map(Reply::Word).collect())
}

pub(super) fn answer(words: Words<'_>) -> Result<Reply, ErrorText> {
    let subcommand = words.get(1).map_or("info".into(), |word| truncate_for_reply(word).to_ascii_lowercase());
    Ok(match (subcommand.as_str(), words.get(2..).unwrap_or_default()) {
        ("count", []) => Reply::Integer(all().count() as i64),
        ("info", names) => Reply::List(named(names)?.map(|entry| entry.map_or(Reply::Missing, Entry::info)).collect()),
        ("docs", names) => Reply::Map(named(names)?.flatten().map(|entry| (entry.spec.name, entry.docs())).collect()),
        ("list", filter) => list(filter)?,
        ("getkeys", request @ [_, ..]) => keys(request)?,
        ("help", []) => {
            help(&["COUNT", "INFO [<name> ...]", "DOCS [<name> ...]", "LIST [FILTERBY ...]", "GETKEYS ..."])
        }
        ("count" | "getkeys" | "help", _) => return Err(wrong_arity(&format!("command|{subcommand}"))),
        _ => return Err(unknown_subcommand("COMMAND", words[1])),
    })
}

fn all() -> impl Iterator<Item = Entry> {
    GROUPS.into_iter().flat_map(|(group, specs)| specs.iter().map(move |spec| Entry { group, spec }))
}

/// Looks up commands by name. Returns all commands if no name is given.
fn named(names: Words<'_>) -> Result<impl Iterator<Item = Option<Entry>>, ErrorText> {
    if names.len() > NAMES_MAX {
        return Err(format!("ERR at most {NAMES_MAX} command names are allowed per request").into());
    }
    let found = names.iter().map(|name| all().find(|entry| name.eq_ignore_ascii_case(entry.spec.name.as_bytes())));
    Ok(found.chain(all().filter(|_| names.is_empty()).map(Some)))
}

fn list(filter: Words<'_>) -> Result<Reply, ErrorText> {
    let filter: Vec<_> = filter.iter().map(|word| truncate_for_reply(word).to_ascii_lowercase()).collect();
    let mut entries: Vec<_> = all().collect();
    match filter.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {}
        ["filterby", "module", _] => entries.clear(),
        ["filterby", "aclcat", name] => entries.retain(|entry| entry.categories().iter().any(|own| own[1..] == *name)),
        ["filterby", "pattern", pattern] => {
            entries.retain(|entry| Glob::new(pattern.as_bytes()).matches(entry.spec.name.as_bytes()));
        }
        _ => return Err(SYNTAX.into()),
    }
    Ok(Reply::List(entries.iter().map(|entry| Reply::text(entry.spec.name)).collect()))
}

fn keys(request: Words<'_>) -> Result<Reply, ErrorText> {
    let spec = find(request[0]).ok_or("ERR Invalid command specified")?;
    if key_spec(spec).is_none() {
        return Err("ERR The command has no key arguments".into());
    }
    if !spec.takes(request.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    Ok(Reply::List(spec.keys_in(request).map(|key| Reply::Value(Bytes::copy_from_slice(key))).collect()))
}

#[derive(Clone, Copy)]
struct Entry {
    group: &'static str,
    spec: &'static Spec,
}

impl Entry {
    /// Name, arity, flags, first key, last key, step, categories, tips, key specifications, subcommands.
    fn info(self) -> Reply {
        let mut fields = vec![Reply::text(self.spec.name), Reply::Integer(self.spec.arity.into()), set(self.flags())];
        fields.extend(self.spec.keys.map(|position| Reply::Integer(position.into())));
        fields.extend([
            set(&self.categories()),
            Reply::Set(self.tips().iter().copied().map(Reply::text).collect()),
            Reply::Set(key_spec(self.spec).into_iter().collect()),
            Reply::Set(Vec::new()),
        ]);
        Reply::List(fields)
    }

    fn docs(self) -> Reply {
        let fields = [("summary", self.spec.summary), ("since", "0.1.0"), ("group", self.group)];
        Reply::Map(fields.map(|(name, text)| (name, Reply::text(text))).into())
    }

    fn flags(self) -> &'static [&'static str] {
        match (self.spec.action, self.spec.writes) {
            (Action::Eval { .. }, true) => &["noscript", "movablekeys"],
            (Action::Eval { .. }, false) => &["readonly", "noscript", "movablekeys"],
            (_, true) if self.spec.grows => &["write", "denyoom"],
            (_, true) => &["write"],
            (Action::Client(Control::Size | Control::Scan | Control::Keys), _) => &["readonly"],
            (Action::Client(_) | Action::Node(_), _) => &["noscript"],
            _ if self.spec.keys[0] == 0 => &["fast"],
            _ if self.spec.gathers => &["readonly"],
            _ => &["readonly", "fast"],
        }
    }

    fn categories(self) -> Vec<&'static str> {
        let has = |flag| self.flags().contains(&flag);
        let access = [("readonly", "@read"), ("write", "@write")].into_iter().find(|(flag, _)| has(flag));
        let subject = match self.group {
            "string" => "@string",
            "hash" => "@hash",
            "scripting" => "@scripting",
            "transactions" => "@transaction",
            _ if access.is_some() => "@keyspace",
            _ => "@connection",
        };
        access.map(|(_, name)| name).into_iter().chain([subject, if has("fast") { "@fast" } else { "@slow" }]).collect()
    }

    /// Specifies to which nodes a cluster client sends the command, and how the client merges their replies.
    fn tips(self) -> &'static [&'static str] {
        match self.spec.name {
            "dbsize" => &["request_policy:all_shards", "response_policy:agg_sum"],
            "wait" => &["request_policy:all_shards", "response_policy:agg_min"],
            "flushdb" | "flushall" | "ping" => &["request_policy:all_shards", "response_policy:all_succeeded"],
            "keys" => &["request_policy:all_shards", "nondeterministic_output_order"],
            "scan" => &["nondeterministic_output", "request_policy:special"],
            "del" | "unlink" | "exists" | "touch" => &["request_policy:multi_shard", "response_policy:agg_sum"],
            "mset" => &["request_policy:multi_shard", "response_policy:all_succeeded"],
            "mget" => &["request_policy:multi_shard"],
            _ => &[],
        }
    }
}

fn set(words: &[&'static str]) -> Reply {
    Reply::Set(words.iter().copied().map(Reply::Word).collect())
}

fn key_spec(spec: &Spec) -> Option<Reply> {
    let search = |kind: &str, numbers: &[(&'static str, i8)]| {
        let numbers = numbers.iter().map(|&(name, number)| (name, Reply::Integer(number.into()))).collect();
        Reply::Map(vec![("type", Reply::text(kind)), ("spec", Reply::Map(numbers))])
    };
    let (first, others) = match (spec.action, spec.keys) {
        (Action::Eval { .. }, _) => (2, search("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])),
        (_, [0, ..]) => return None,
        (_, [first, last, step]) => (
            first,
            search(
                "range",
                &[("lastkey", if last < 0 { last } else { last - first }), ("keystep", step), ("limit", 0)],
            ),
        ),
    };
    let flags = set(if spec.writes { &["RW", "access", "update"] } else { &["RO", "access"] });
    Some(Reply::Map(vec![
        ("flags", flags),
        ("begin_search", search("index", &[("index", first)])),
        ("find_keys", others),
    ]))
}
