//! Formatting that several kinds of messages share.

/// Formats ids for display: `1, 2, 3`.
pub(crate) fn list(ids: impl IntoIterator<Item = impl ToString>) -> String {
    ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}
