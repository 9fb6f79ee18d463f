//! Reads text files in the encodings in which editors and PowerShell save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a file, in case a setting names a device or a data file.
const BYTES_MAX: u64 = 64 << 20;

/// Reads a file in UTF-8 or UTF-16, without its byte order mark.
pub fn read(path: &Path) -> io::Result<String> {
    String::from_utf8(read_bytes(path)?).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
        io::Error::other(format!("line {line} is not valid UTF-8; save the file as UTF-8"))
    })
}

/// As [`read`], but keeps bytes that are not valid UTF-8. The comments in a PEM file may have any encoding.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {} MiB; check the path", BYTES_MAX >> 20)));
    }
    match &bytes[..] {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.to_vec()),
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        _ => Ok(bytes),
    }
}

fn from_utf16(bytes: &[u8], decode: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let (pairs, rest) = bytes.as_chunks();
    let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(decode))).ok();
    // A file in UTF-32 starts with the same mark.
    let text = text.filter(|text| rest.is_empty() && !text.contains('\0'));
    text.map(String::into_bytes).ok_or_else(|| io::Error::other("the file is not valid UTF-16; save it as UTF-8"))
}
