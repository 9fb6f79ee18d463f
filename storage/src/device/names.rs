//! Converts file names to and from text.

use crate::io::{FileName, SegmentNumber};
use std::ffi::CString;

pub(super) fn c_name(name: FileName) -> CString {
    CString::new(name.to_string()).expect("names are made of letters, digits, dots and dashes")
}

/// Parses a file name. Returns `None` unless the text is exactly a name that Raftyard generates.
pub(super) fn parse(text: &str) -> Option<FileName> {
    let number = |prefix: &str| {
        let digits = text.strip_prefix(prefix)?.strip_suffix(".wal")?;
        digits.parse().ok().map(SegmentNumber)
    };
    let name = match text {
        "manifest" => FileName::Manifest,
        "manifest.new" => FileName::ManifestNew,
        "starts" => FileName::Starts,
        "starts.new" => FileName::StartsNew,
        _ => number("segment-").map(FileName::Segment).or_else(|| number("spare-").map(FileName::Spare))?,
    };
    (name.to_string() == text).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_file_names_round_trip_and_other_names_are_rejected() {
        let known = [
            FileName::Manifest,
            FileName::ManifestNew,
            FileName::Starts,
            FileName::StartsNew,
            FileName::Segment(SegmentNumber(7)),
            FileName::Spare(SegmentNumber(u64::MAX)),
        ];
        for name in known {
            assert_eq!(parse(&name.to_string()), Some(name));
        }
        for other in ["lost+found", "segment-7.wal", "segment-+000000000000007.wal", "segment-.wal", "spare", ""] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
