//! Formatting helpers for terminal output.

use raftyard_node::GroupId;
use raftyard_storage::io::FilePath;

/// Maximum number of groups that are listed in one line. The rest are only counted, but `--json` lists all groups.
const GROUPS_SHOWN: usize = 20;

/// Formats a list of group ids.
pub(super) fn groups(groups: &[GroupId]) -> String {
    let shown: Vec<String> = groups.iter().take(GROUPS_SHOWN).map(ToString::to_string).collect();
    match groups.len().saturating_sub(GROUPS_SHOWN) {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Formats a file and a byte offset.
pub(super) fn at(file: FilePath, offset: u64) -> String {
    format!("{file} at byte {offset}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_group_list_is_truncated_with_a_count() {
        let ids = |count| (1..=count).map(GroupId).collect::<Vec<_>>();
        assert_eq!((groups(&[]), groups(&ids(2))), ("none".to_owned(), "1, 2".to_owned()));
        assert!(groups(&ids(25)).ends_with("20 and 5 more"), "{}", groups(&ids(25)));
    }
}
