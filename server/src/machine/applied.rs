//! Tracks which release a node needs in order to apply the logs of this node's replicas.

use super::command::{Operation, Rules};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The newest rules among the entries that this process has applied.
///
/// This needs no storage. A restarted node applies its logs again, and entries that were replaced by a snapshot no longer
/// matter, because the format of a snapshot does not depend on the rules.
#[derive(Debug, Default)]
pub(crate) struct AppliedRules {
    metered: AtomicBool,
    extended: AtomicBool,
}

impl AppliedRules {
    pub(crate) fn newest(&self) -> Rules {
        match (self.extended.load(Relaxed), self.metered.load(Relaxed)) {
            (true, _) => Rules::Extended,
            (false, true) => Rules::Metered,
            (false, false) => Rules::Unmetered,
        }
    }

    pub(super) fn record(&self, rules: Rules) {
        let flag = match rules {
            Rules::Unmetered => return,
            Rules::Metered => &self.metered,
            Rules::Extended | Rules::Restricted => &self.extended,
        };
        // All cores share the flags, so each flag is written only once.
        if !flag.load(Relaxed) {
            flag.store(true, Relaxed);
        }
    }
}

/// The rules that a node must support to apply an encoded command. The restricted rules came with the extended rules.
pub(super) fn rules_of(command: &[u8]) -> Rules {
    const METERED: u8 = Operation::MeteredCall as u8;
    const EXTENDED: u8 = Operation::ExtendedCall as u8;
    const LAST: u8 = Operation::RestrictedTransaction as u8;
    match command.first() {
        Some(METERED..EXTENDED) => Rules::Metered,
        Some(EXTENDED..=LAST) => Rules::Extended,
        _ => Rules::Unmetered,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_transactions_need_the_rules_of_their_operations() {
        for rules in [Rules::Unmetered, Rules::Metered, Rules::Extended, Rules::Restricted] {
            for operation in [Operation::call(rules), Operation::transaction(rules)] {
                let applied = AppliedRules::default();
                applied.record(rules_of(&[operation as u8]));
                applied.record(rules_of(&[Operation::Get as u8]));
                assert_eq!(applied.newest(), rules.min(Rules::Extended));
            }
        }
    }
}
