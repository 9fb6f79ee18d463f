//! All commands that clients can send.

use super::expiry::{self, Unit};
use super::{Context, Words, hashes, keys, ping, select, strings, time, type_of};
use crate::machine::command::{NO_SLOT, Operation, Rules};
use crate::machine::keys::NEVER;
use crate::machine::script;
use crate::reply::answer::{ErrorText, Outcome};
use crate::slots::key_slot;
use Action::{Add, Client, Eval, Expire, Node, Plain, Run, Set, SetFor, With};

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// A command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. If it is negative, its absolute value is the minimum.
    pub(crate) arity: i8,
    /// The positions of the first and the last key (negative: counted from the end), and the step between keys. Zero if
    /// the command has no keys at fixed positions.
    pub(crate) keys: [i8; 3],
    pub(crate) writes: bool,
    /// Whether the reply is built by copying data, and may be much larger than the request.
    pub(crate) gathers: bool,
    /// Whether it can add data, and is therefore rejected when memory is full.
    pub(crate) grows: bool,
    /// The earliest rules under which the command exists.
    pub(crate) since: Rules,
    pub(crate) action: Action,
    pub(crate) summary: &'static str,
}

/// What a command does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// The operation, with the arguments as they were sent.
    Plain(Operation),
    /// The operation, with the key and this number.
    With(Operation, u64),
    /// Adds the amount (default 1) multiplied by this sign.
    Add(i64),
    /// `SET` with its options.
    Set,
    /// `SET` with an expiry time before the value.
    SetFor(Unit),
    Expire(Unit),
    /// A command without a short form.
    Run(fn(&mut Context<'_>, Words<'_>) -> Outcome),
    /// A script. The log contains the script's text instead of its digest.
    Eval {
        by_digest: bool,
    },
    Client(Control),
    Node(Topic),
}

/// Commands that affect a client's other commands, or that span many groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    ReadsAnywhere(bool),
    Asking,
    Command,
    Script,
    Size,
    Scan,
    Keys,
    Flush,
    Wait,
}

/// Commands about the connection, the node or the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Quit,
    Reset,
    Hello,
    Auth,
    Client,
    Config,
    Cluster,
    Info,
    Raftyard,
}

/// All commands, grouped as in the Redis manual, with the most frequent first.
pub(crate) const GROUPS: [(&str, &[Spec]); 8] = [
    ("string", STRINGS),
    ("generic", GENERIC),
    ("hash", HASHES),
    ("scripting", SCRIPTING),
    ("transactions", TRANSACTIONS),
    ("connection", CONNECTION),
    ("cluster", CLUSTER),
    ("server", SERVER),
];

const STRINGS: &[Spec] = &[
    read("get", 2, Plain(Operation::Get), "Reads a string"),
    grow("set", -3, Set, "Writes a string"),
    grow("incr", 2, Add(1), "Adds one"),
    grow("decr", 2, Add(-1), "Subtracts one"),
    grow("incrby", 3, Add(1), "Adds an integer"),
    grow("decrby", 3, Add(-1), "Subtracts an integer"),
    grow("incrbyfloat", 3, Run(strings::add_float), "Adds a floating-point number"),
    read("mget", -2, Plain(Operation::GetMany), "Reads several strings").keys_every(1).gathering(),
    grow("mset", -3, Plain(Operation::SetMany), "Writes several strings").keys_every(2),
    grow("msetnx", -3, Plain(Operation::SetManyNew), "Writes several strings if all are missing").keys_every(2),
    grow("setnx", 3, Plain(Operation::SetManyNew), "Writes a string if it is missing"),
    grow("setex", 4, SetFor(Unit::Ex), "Writes a string with a TTL in seconds"),
    grow("psetex", 4, SetFor(Unit::Px), "Writes a string with a TTL in milliseconds"),
    grow("getset", 3, Plain(Operation::Exchange), "Reads a string and replaces it"),
    write("getdel", 2, Plain(Operation::Take), "Reads a string and removes it"),
    write("getex", -2, Run(strings::get_and_expire), "Reads a string and sets when it expires"),
    grow("append", 3, Plain(Operation::Append), "Adds to the end of a string"),
    read("strlen", 2, Plain(Operation::Length), "Counts the bytes of a string"),
    read("getrange", 4, Run(strings::get_range), "Reads a part of a string").gathering(),
    grow("setrange", 4, Run(strings::set_range), "Writes a part of a string"),
];

const GENERIC: &[Spec] = &[
    write("del", -2, Plain(Operation::Delete), "Removes keys").keys_every(1),
    write("unlink", -2, Plain(Operation::Delete), "Removes keys").keys_every(1),
    read("exists", -2, Plain(Operation::Exists), "Counts the given keys that exist").keys_every(1),
    read("touch", -2, Plain(Operation::Exists), "Counts the given keys that exist").keys_every(1),
    read("type", 2, Run(type_of), "Returns a key's type"),
    write("rename", 3, Run(keys::rename), "Renames a key").on_two_keys(),
    write("renamenx", 3, Run(keys::rename_new), "Renames a key if the new name is unused").on_two_keys(),
    grow("copy", -3, Run(keys::copy), "Copies a key").on_two_keys(),
    write("expire", -3, Expire(Unit::Ex), "Sets a key's TTL in seconds"),
    write("pexpire", -3, Expire(Unit::Px), "Sets a key's TTL in milliseconds"),
    write("expireat", -3, Expire(Unit::ExAt), "Sets a key's expiry as Unix seconds"),
    write("pexpireat", -3, Expire(Unit::PxAt), "Sets a key's expiry as Unix milliseconds"),
    write("persist", 2, With(Operation::Expire, NEVER), "Removes a key's TTL"),
    read("ttl", 2, With(Operation::Remaining, 1000), "Returns a key's TTL in seconds"),
    read("pttl", 2, With(Operation::Remaining, 1), "Returns a key's TTL in milliseconds"),
    read("expiretime", 2, Run(expiry::date::<1000>), "Returns a key's expiry as Unix seconds"),
    read("pexpiretime", 2, Run(expiry::date::<1>), "Returns a key's expiry as Unix milliseconds"),
    keyless("scan", -2, Client(Control::Scan), "Iterates over the keys in the slots that this node leads"),
    keyless("keys", 2, Client(Control::Keys), "Lists the keys in the slots that this node leads"),
    keyless("wait", 3, Client(Control::Wait), "Waits until replicas have all earlier writes"),
];

const HASHES: &[Spec] = &[
    read("hget", 3, Run(hashes::get), "Reads a field"),
    grow("hset", -4, Run(hashes::set), "Writes fields"),
    grow("hmset", -4, Run(hashes::set_many), "Writes fields"),
    grow("hsetnx", 4, Run(hashes::set_new), "Writes a field if it is missing"),
    write("hdel", -3, Run(hashes::delete), "Removes fields"),
    grow("hincrby", 4, Run(hashes::add), "Adds an integer to a field"),
    grow("hincrbyfloat", 4, Run(hashes::add_float), "Adds a floating-point number to a field"),
    read("hmget", -3, Run(hashes::get_many), "Reads several fields").gathering(),
    read("hgetall", 2, Run(hashes::get_all), "Reads all fields").gathering(),
    read("hkeys", 2, Run(hashes::names), "Lists the names of the fields").gathering(),
    read("hvals", 2, Run(hashes::values), "Lists the values of the fields").gathering(),
    read("hscan", -3, Run(hashes::scan), "Iterates over the fields").gathering(),
    read("hlen", 2, Run(hashes::count), "Counts the fields"),
    read("hexists", 3, Run(hashes::exists), "Returns whether a field exists"),
    read("hstrlen", 3, Run(hashes::length), "Counts the bytes of a field"),
];

const SCRIPTING: &[Spec] = &[
    keyless("eval", -3, Eval { by_digest: false }, "Runs a script").gathering().writing(),
    keyless("evalsha", -3, Eval { by_digest: true }, "Runs a loaded script").gathering().writing(),
    keyless("eval_ro", -3, Eval { by_digest: false }, "Runs a script that only reads").gathering(),
    keyless("evalsha_ro", -3, Eval { by_digest: true }, "Runs a loaded script that only reads").gathering(),
    keyless("script", -2, Client(Control::Script), "Manages the script cache"),
];

const TRANSACTIONS: &[Spec] = &[
    keyless("multi", 1, Client(Control::Multi), "Begins a transaction"),
    keyless("exec", 1, Client(Control::Exec), "Runs the transaction"),
    keyless("discard", 1, Client(Control::Discard), "Drops the transaction"),
    read("watch", -2, Client(Control::Watch), "Aborts the next transaction if keys change").keys_every(1),
    keyless("unwatch", 1, Client(Control::Unwatch), "Stops watching all keys"),
];

const CONNECTION: &[Spec] = &[
    keyless("ping", -1, Run(ping), "Returns PONG"),
    keyless("echo", 2, Run(ping), "Returns its argument"),
    keyless("select", 2, Run(select), "Selects a database; only database 0 exists"),
    keyless("hello", -1, Node(Topic::Hello), "Chooses the protocol"),
    keyless("auth", -2, Node(Topic::Auth), "Authenticates the connection"),
    keyless("client", -2, Node(Topic::Client), "Names, lists and closes connections"),
    keyless("reset", 1, Node(Topic::Reset), "Resets the connection's state"),
    keyless("quit", -1, Node(Topic::Quit), "Closes the connection"),
];

const CLUSTER: &[Spec] = &[
    keyless("cluster", -2, Node(Topic::Cluster), "Describes nodes and slots"),
    keyless("readonly", 1, Client(Control::ReadsAnywhere(true)), "Allows reads from replicas"),
    keyless("readwrite", 1, Client(Control::ReadsAnywhere(false)), "Sends reads to leaders again"),
    keyless("asking", 1, Client(Control::Asking), "Has no effect: the server never replies with ASK"),
    keyless("raftyard", -2, Node(Topic::Raftyard), "Internal command that manages the cluster"),
];

const SERVER: &[Spec] = &[
    keyless("time", 1, Run(time), "Returns the server's time"),
    keyless("dbsize", 1, Client(Control::Size), "Counts the keys in the slots that this node leads"),
    keyless("flushdb", -1, Client(Control::Flush), "Empties the slots that this node leads").writing(),
    keyless("flushall", -1, Client(Control::Flush), "Empties the slots that this node leads").writing(),
    keyless("command", -1, Client(Control::Command), "Describes commands"),
    keyless("config", -2, Node(Topic::Config), "Shows settings"),
    keyless("info", -1, Node(Topic::Info), "Describes the node"),
];

const fn keyless(name: &'static str, arity: i8, action: Action, summary: &'static str) -> Spec {
    Spec {
        name,
        arity,
        keys: [0; 3],
        writes: false,
        gathers: false,
        grows: false,
        since: Rules::Unmetered,
        action,
        summary,
    }
}

const fn read(name: &'static str, arity: i8, action: Action, summary: &'static str) -> Spec {
    Spec { keys: [1; 3], ..keyless(name, arity, action, summary) }
}

const fn write(name: &'static str, arity: i8, action: Action, summary: &'static str) -> Spec {
    read(name, arity, action, summary).writing()
}

const fn grow(name: &'static str, arity: i8, action: Action, summary: &'static str) -> Spec {
    Spec { grows: true, ..write(name, arity, action, summary) }
}

pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    GROUPS.iter().flat_map(|(_, specs)| *specs).find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

impl Spec {
    const fn keys_every(self, step: i8) -> Spec {
        Spec { keys: [1, -1, step], ..self }
    }

    /// Takes a source and a destination. All such commands came with the extended rules.
    const fn on_two_keys(self) -> Spec {
        Spec { keys: [1, 2, 1], since: Rules::Extended, ..self }
    }

    const fn writing(self) -> Spec {
        Spec { writes: true, ..self }
    }

    const fn gathering(self) -> Spec {
        Spec { gathers: true, ..self }
    }

    /// Whether the command accepts this number of words, including its name.
    pub(crate) fn takes(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        words == arity || (words > arity && self.arity < 0)
    }

    /// Whether these words can add data. Restricted entries of the log depend on the result, so it must not change.
    pub(crate) fn adds_data(&self, words: Words<'_>) -> bool {
        self.grows || (self.is_rename() && words[2].len() > words[1].len())
    }

    pub(crate) fn is_rename(&self) -> bool {
        matches!(self.name, "rename" | "renamenx")
    }

    pub(crate) fn keys_in<'a>(&self, words: Words<'a>) -> impl Iterator<Item = &'a [u8]> {
        let keys = match (self.action, self.keys) {
            (Eval { .. }, _) => script::split(words).unwrap_or_default().0,
            (_, [0, ..]) => &[],
            (_, [_, 1, _]) => &words[1..2],
            (_, [_, 2, _]) => &words[1..3],
            _ => &words[1..],
        };
        keys.iter().copied().step_by(self.keys[2].max(1) as usize)
    }

    /// The slot of all its keys, or [`NO_SLOT`].
    pub(crate) fn slot(&self, words: Words<'_>) -> Result<u16, ErrorText> {
        let mut slots = self.keys_in(words).map(key_slot);
        let slot = slots.next().unwrap_or(NO_SLOT);
        if slots.all(|other| other == slot) { Ok(slot) } else { Err(CROSS_SLOT.into()) }
    }
}
