//! Replies to clients, in both versions of the protocol.

pub(crate) mod answer;

use bytes::{Bytes, BytesMut};
use std::borrow::Cow;
use std::io::{Cursor, Write};

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A fixed status word.
    Word(&'static str),
    /// A status line of a script.
    Status(Bytes),
    /// A single line that starts with an upper-case code, on which clients act.
    Error(Cow<'static, str>),
    Integer(i64),
    Value(Bytes),
    Missing,
    MissingList,
    List(Vec<Reply>),
    Set(Vec<Reply>),
    /// Names and their values. Written as a flat list in version 2.
    Map(Vec<(&'static str, Reply)>),
    /// Like `Map`, but with arbitrary names.
    Pairs(Vec<(Reply, Reply)>),
    /// A large list or map in the encoding of the state machine. Its items are decoded only while they are written.
    Packed(Bytes),
}

/// The protocol version that a client has chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Version {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// Where replies are written.
pub(super) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    /// Writes a value. A sink may keep the value instead of copying it.
    fn put_value(&mut self, value: Bytes) {
        self.put(&value);
    }
}

impl Sink for BytesMut {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

pub(super) const OK: Reply = Reply::Word("OK");

impl Reply {
    pub(super) fn error(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(text.into())
    }

    pub(super) fn text(text: impl Into<String>) -> Reply {
        Reply::Value(text.into().into())
    }

    /// About how much memory the reply takes.
    pub(super) fn bytes(&self) -> usize {
        let content = match self {
            Reply::Word(_) | Reply::Integer(_) | Reply::Missing | Reply::MissingList => 0,
            Reply::Error(text) => text.len(),
            Reply::Status(bytes) | Reply::Value(bytes) | Reply::Packed(bytes) => bytes.len(),
            Reply::List(list) | Reply::Set(list) => list.iter().map(Reply::bytes).sum(),
            Reply::Map(map) => map.iter().map(|(_, value)| value.bytes()).sum(),
            Reply::Pairs(pairs) => pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum(),
        };
        size_of::<Reply>() + content
    }

    /// Appends the reply to `out`. The encoder of `redis-protocol` would copy every value, and shuffle maps.
    pub(super) fn write(self, version: Version, out: &mut impl Sink) {
        let resp3 = version == Version::Resp3;
        match self {
            Reply::Word(word) => line(b'+', word.as_bytes(), out),
            Reply::Status(text) => line(b'+', &text, out),
            Reply::Error(text) => line(b'-', text.as_bytes(), out),
            Reply::Integer(integer) => number(b':', integer, out),
            Reply::Value(value) => {
                number(b'$', value.len() as i64, out);
                out.put_value(value);
                out.put(b"\r\n");
            }
            Reply::Missing | Reply::MissingList if resp3 => out.put(b"_\r\n"),
            Reply::Missing => out.put(b"$-1\r\n"),
            Reply::MissingList => out.put(b"*-1\r\n"),
            Reply::Set(set) if resp3 => aggregate(b'~', set.len(), set, version, out),
            Reply::List(list) | Reply::Set(list) => aggregate(b'*', list.len(), list, version, out),
            Reply::Map(map) => {
                let pairs = map.into_iter().map(|(name, value)| (Reply::Value(name.into()), value));
                Reply::Pairs(pairs.collect()).write(version, out);
            }
            Reply::Packed(answer) => write_packed(&answer, version, out),
            Reply::Pairs(pairs) => {
                let (kind, count) = if resp3 { (b'%', pairs.len()) } else { (b'*', 2 * pairs.len()) };
                aggregate(kind, count, pairs.into_iter().flat_map(<[Reply; 2]>::from), version, out);
            }
        }
    }
}

fn write_packed(packed: &Bytes, version: Version, out: &mut impl Sink) {
    let count = answer::items(packed).count() as i64;
    match answer::is_map(packed) && version == Version::Resp3 {
        true => number(b'%', count / 2, out),
        false => number(b'*', count, out),
    }
    for item in answer::items(packed) {
        match answer::short_value(item) {
            Some(value) => {
                number(b'$', value.len() as i64, out);
                out.put(value);
                out.put(b"\r\n");
            }
            None => answer::packed_reply(packed.slice_ref(item)).write(version, out),
        }
    }
}

fn aggregate(kind: u8, count: usize, parts: impl IntoIterator<Item = Reply>, version: Version, out: &mut impl Sink) {
    number(kind, count as i64, out);
    parts.into_iter().for_each(|part| part.write(version, out));
}

fn number(kind: u8, number: i64, out: &mut impl Sink) {
    if let digit @ 0..10 = number {
        return out.put(&[kind, b'0' + digit as u8, b'\r', b'\n']);
    }
    let mut line = Cursor::new([kind; 24]);
    line.set_position(1);
    write!(line, "{number}\r\n").expect("a number has at most 20 characters");
    out.put(&line.get_ref()[..line.position() as usize]);
}

/// Writes control characters as spaces. A line may quote a client's input, and a line break would start another reply.
fn line(kind: u8, text: &[u8], out: &mut impl Sink) {
    for (index, part) in text.split(u8::is_ascii_control).enumerate() {
        out.put(&[if index == 0 { kind } else { b' ' }]);
        out.put(part);
    }
    out.put(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: Reply, version: Version) -> String {
        let mut out = BytesMut::from("+before\r\n");
        reply.write(version, &mut out);
        let text = String::from_utf8(out.to_vec()).expect("text");
        text.strip_prefix("+before\r\n").expect("existing bytes are kept").to_owned()
    }

    #[test]
    fn a_packed_reply_is_written_like_the_decoded_reply() {
        let item = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
        let items = [item(b"$short"), item(b""), item(b"-ERR no"), item(&[b'$'; 70_000]), item(b"."), item(b"*")];
        for kind in [b"*", b"%"] {
            let bytes = Bytes::from([kind, &items.concat()[..]].concat());
            assert!(matches!(answer::packed_reply(bytes.clone()), Reply::Packed(_)));
            for version in [Version::Resp2, Version::Resp3] {
                assert!(
                    written(Reply::Packed(bytes.clone()), version) == written(answer::reply(bytes.clone()), version)
                );
            }
        }
    }

    #[test]
    fn replies_are_written_in_both_versions() {
        let map = Reply::Map(vec![("n", Reply::List(vec![Reply::Integer(-5), Reply::Missing]))]);
        for (reply, resp2, resp3) in [
            (OK, "+OK\r\n", "+OK\r\n"),
            (Reply::Value("a\r\n".into()), "$3\r\na\r\n\r\n", "$3\r\na\r\n\r\n"),
            (Reply::Missing, "$-1\r\n", "_\r\n"),
            (Reply::error("ERR a\r\n+b"), "-ERR a  +b\r\n", "-ERR a  +b\r\n"),
            (Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"),
            (Reply::Set(vec![Reply::MissingList]), "*1\r\n*-1\r\n", "~1\r\n_\r\n"),
            (map, "*2\r\n$1\r\nn\r\n*2\r\n:-5\r\n$-1\r\n", "%1\r\n$1\r\nn\r\n*2\r\n:-5\r\n_\r\n"),
        ] {
            assert_eq!(written(reply.clone(), Version::Resp2), resp2);
            assert_eq!(written(reply, Version::Resp3), resp3);
        }
    }
}
