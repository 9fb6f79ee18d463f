//! Adding, removing and replacing the members of a group.

mod changes;
mod conditional_changes;
mod forced_changes;
mod node_replacement;
mod removal;
