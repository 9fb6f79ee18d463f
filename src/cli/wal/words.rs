//! Words and numbers for people.

use raftyard::GroupId;
use raftyard_storage::io::FilePath;

/// Groups named in one line; the rest is counted. `--json` names all.
const GROUPS_SHOWN: usize = 20;

/// Some groups, by number.
pub(super) fn groups(groups: &[GroupId]) -> String {
    let shown: Vec<String> = groups.iter().take(GROUPS_SHOWN).map(ToString::to_string).collect();
    match groups.len().saturating_sub(GROUPS_SHOWN) {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// A file and a place in it.
pub(super) fn at(file: FilePath, offset: u64) -> String {
    format!("{file} at byte {offset}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_groups_are_counted() {
        let ids = |count| (1..=count).map(GroupId).collect::<Vec<_>>();
        assert_eq!((groups(&[]), groups(&ids(2))), ("none".to_owned(), "1, 2".to_owned()));
        assert!(groups(&ids(25)).ends_with("20 and 5 more"), "{}", groups(&ids(25)));
    }
}
