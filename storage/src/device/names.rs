//! Converts file names to and from text.

use crate::io::{FileName, SegmentNumber};
use std::ffi::CString;

pub(super) fn c_name(name: FileName) -> CString {
    CString::new(name.to_string()).expect("names are made of letters, digits, dots and dashes")
}

/// Parses a file name. Returns `None` unless the text is exactly a name that Raftyard generates.
pub(super) fn parse(text: &str) -> Option<FileName> {
    let name = match text {
        "manifest" => FileName::Manifest,
        "manifest.new" => FileName::ManifestNew,
        "starts" => FileName::Starts,
        "starts.new" => FileName::StartsNew,
        _ => parse_numbered(text)?,
    };
    (name.to_string() == text).then_some(name)
}

fn parse_numbered(text: &str) -> Option<FileName> {
    let (kind, digits) = text.trim_end_matches(".wal").split_once('-')?;
    let number = SegmentNumber(digits.parse().ok()?);

    match kind {
        "newest" => Some(FileName::Marker(number)),
        "segment" => Some(FileName::Segment(number)),
        "spare" => Some(FileName::Spare(number)),
        _ => None,
    }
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
            FileName::Marker(SegmentNumber(7)),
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
