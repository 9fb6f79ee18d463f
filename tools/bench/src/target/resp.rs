//! The client's side of RESP2. Replies borrow from the buffer that they were read into, so the load allocates nothing for
//! them.

use std::io::{self, Write};

/// Twice the largest value.
const REPLY_BYTES_MAX: usize = 16 << 20;
/// `CLUSTER SLOTS` nests three arrays.
const DEPTH_MAX: usize = 4;

/// A reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply<'a> {
    Null,
    Text(&'a [u8]),
    Error(&'a str),
    Integer(i64),
    Array(Vec<Reply<'a>>),
}

enum ParseError {
    Incomplete,
    Malformed,
}

pub(super) fn encode(command: &[&[u8]], into: &mut Vec<u8>) {
    // Writing to a vector can't fail.
    let _ = write!(into, "*{}\r\n", command.len());
    for argument in command {
        let _ = write!(into, "${}\r\n", argument.len());
        into.extend_from_slice(argument);
        into.extend_from_slice(b"\r\n");
    }
}

/// Takes the first reply off `bytes`, if it is complete.
pub(super) fn decode<'a>(bytes: &mut &'a [u8]) -> io::Result<Option<Reply<'a>>> {
    let mut rest = *bytes;
    match parse(&mut rest, 0) {
        Ok(reply) => {
            *bytes = rest;
            Ok(Some(reply))
        }
        Err(ParseError::Incomplete) if bytes.len() <= REPLY_BYTES_MAX => Ok(None),
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is not in the Redis protocol")),
    }
}

fn parse<'a>(bytes: &mut &'a [u8], depth: usize) -> Result<Reply<'a>, ParseError> {
    let (kind, rest) = bytes.split_first().ok_or(ParseError::Incomplete)?;
    let end = rest.windows(2).position(|pair| pair == b"\r\n").ok_or(ParseError::Incomplete)?;
    let line = str::from_utf8(&rest[..end]).map_err(|_| ParseError::Malformed)?;
    *bytes = &rest[end + 2..];
    let length = || line.parse::<usize>().ok().filter(|length| *length <= REPLY_BYTES_MAX).ok_or(ParseError::Malformed);
    match kind {
        b'+' => Ok(Reply::Text(line.as_bytes())),
        b'-' => Ok(Reply::Error(line)),
        b':' => line.parse().map(Reply::Integer).map_err(|_| ParseError::Malformed),
        b'$' | b'*' if line == "-1" => Ok(Reply::Null),
        b'$' => {
            let text = bytes.split_off(..length()? + 2).ok_or(ParseError::Incomplete)?;
            text.strip_suffix(b"\r\n").map(Reply::Text).ok_or(ParseError::Malformed)
        }
        b'*' if depth < DEPTH_MAX => {
            (0..length()?).map(|_| parse(bytes, depth + 1)).collect::<Result<_, _>>().map(Reply::Array)
        }
        _ => Err(ParseError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_decoded_only_when_complete() {
        let mut bytes = &b"*4\r\n:7\r\n$2\r\n\r\n\r\n$-1\r\n-NO\r\n+"[..];
        for end in 0..bytes.len() - 1 {
            assert_eq!(decode(&mut &bytes[..end]).expect("well-formed"), None);
        }
        let parts = vec![Reply::Integer(7), Reply::Text(b"\r\n"), Reply::Null, Reply::Error("NO")];
        assert_eq!((decode(&mut bytes).expect("well-formed"), bytes), (Some(Reply::Array(parts)), &b"+"[..]));
    }

    #[test]
    fn other_protocols_and_unbounded_replies_are_rejected() {
        for bytes in ["HTTP/1.1 400\r\n", "$99999999999\r\n", "$1\r\nabc", &"*1\r\n".repeat(100)] {
            assert!(decode(&mut bytes.as_bytes()).is_err(), "{bytes}");
        }
    }
}
