//! Commands that are logged verbatim, and the choice of the rules under which they run.
//!
//! An earlier release cannot replay an entry with newer rules. An entry therefore gets the extended rules only if it
//! needs them, so that a cluster that does not use the newer commands can still be downgraded.

use super::store::Store;
use crate::machine::calls::Words;
use crate::machine::calls::table::{Action, GROUPS, Spec};
use crate::machine::command::{Draft, Operation, Rules};
use crate::reply::answer::ErrorText;
use bytes::Bytes;
use std::sync::LazyLock;

/// The names of the commands that need the extended rules.
static EXTENDED: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let specs = GROUPS.iter().flat_map(|(_, specs)| *specs);
    specs.filter(|spec| spec.since == Rules::Extended).map(|spec| spec.name).collect()
});

/// A verbatim command, except that a script's text replaces its digest.
pub(super) struct LongForm<'a> {
    words: Words<'a>,
    script: Option<Bytes>,
    since: Rules,
}

impl<'a> LongForm<'a> {
    pub(super) fn new(store: &Store, spec: &Spec, words: Words<'a>) -> Result<LongForm<'a>, ErrorText> {
        let script = match spec.action {
            Action::Eval { by_digest } => Some(store.scripts.text(words[1], by_digest)?),
            _ => None,
        };
        Ok(LongForm { words, script, since: spec.since })
    }

    /// The rules that the command should run under. A script needs the extended rules if the name of one of their
    /// commands is a word in its text or is one of its arguments.
    pub(super) fn rules(&self) -> Rules {
        let Some(text) = &self.script else { return self.since };
        let mut words = text.split(|byte| !byte.is_ascii_alphabetic()).chain(self.words[3..].iter().copied());
        let is_extended = |word: &[u8]| EXTENDED.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        if words.any(is_extended) { Rules::Extended } else { Rules::Metered }
    }

    pub(super) fn draft(&self, operation: Operation, slot: u16) -> Draft {
        let words = self.words.iter().enumerate().map(|(index, word)| match &self.script {
            Some(text) if index == 1 => text,
            _ => *word,
        });
        Draft::new(operation, slot, words, None)
    }
}

/// Lowers the wanted rules to those that all nodes can apply. A command that is not logged runs only on this node.
pub(super) fn rules_for(store: &Store, wanted: Rules, logged: bool) -> Rules {
    if logged { wanted.min(store.rules()) } else { wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scripts_that_name_a_newer_command_get_the_extended_rules() {
        for (text, argument, rules) in [
            ("-- Copyright\nreturn redis.call('get', KEYS[1])", "renamed", Rules::Metered),
            ("return redis.call('RenameNX', KEYS[1], ARGV[1])", "k", Rules::Extended),
            ("return redis.call(ARGV[1], KEYS[1], KEYS[1])", "COPY", Rules::Extended),
        ] {
            let words = ["evalsha", "digest", "1", "k", argument].map(str::as_bytes);
            let call = LongForm { words: &words, script: Some(text.into()), since: Rules::Unmetered };
            assert_eq!(call.rules(), rules, "{text}");
        }
    }
}
