//! Commands that are logged verbatim, and the choice of the rules under which they run.
//!
//! The rules depend only on the name of the command, and never on the text of a script or on an argument.

use super::store::Store;
use crate::machine::calls::Words;
use crate::machine::calls::table::{Action, Spec};
use crate::machine::command::{Draft, Operation, Rules};
use crate::reply::answer::ErrorText;
use bytes::Bytes;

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

    /// The rules that the command should run under.
    pub(super) fn rules(&self) -> Rules {
        if self.script.is_some() { Rules::Extended } else { self.since }
    }

    pub(super) fn draft(&self, operation: Operation, slot: u16) -> Draft {
        let words = self.words.iter().enumerate().map(|(index, word)| match &self.script {
            Some(text) if index == 1 => text,
            _ => *word,
        });
        Draft::new(operation, slot, words, None)
    }
}
