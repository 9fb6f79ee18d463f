//! Checks the history of the keys that clients both append to and delete.
//!
//! A key has one *life* between two deletions, which the first write in its value identifies. Within a life, the value
//! only grows. A successful deletion ends every life that was seen before the call, and a life that has ended never
//! returns. Each ended life needs its own deletion, which must have been in flight at the right time.

use super::history::WRITE_BYTES;
use bytes::Bytes;
use raftyard_cluster::{KeyRange, RequestError};
use std::collections::{BTreeMap, BTreeSet};

/// Orders the starts and ends of all requests.
pub(super) type Tick = u64;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    now: Tick,
    /// The calls that may have had an effect, by their starts.
    calls: BTreeMap<Tick, Call>,
    lives: BTreeMap<u8, Vec<Life>>,
}

#[derive(Debug)]
struct Call {
    range: KeyRange,
    /// `None` while the call may still take effect.
    succeeded: Option<Tick>,
}

#[derive(Debug)]
struct Life {
    /// Ever longer values, each with the end of the first request that has seen it.
    values: Vec<(Tick, Bytes)>,
    /// The latest start of a request that has seen this life.
    alive_after: Tick,
    ended_before: Option<Tick>,
}

impl Deletions {
    pub(super) const fn tick(&mut self) -> Tick {
        self.now += 1;
        self.now
    }

    pub(super) fn start(&mut self, range: KeyRange) -> Tick {
        let started = self.tick();
        self.calls.insert(started, Call { range, succeeded: None });
        started
    }

    pub(super) fn finish(&mut self, started: Tick, result: &Result<(), RequestError>) -> Result<(), String> {
        let now = self.tick();
        let call = self.calls.get_mut(&started).expect("the call has started");

        match result {
            Ok(()) => {
                call.succeeded = Some(now);
                let deleted = self.lives.iter_mut().filter(|(key, _)| call.range.contains(&[**key]));
                deleted.flat_map(|(_, lives)| lives).for_each(|life| life.end_if_seen_before(started, now));
            }
            Err(RequestError::Unknown(_)) => {}
            Err(_) => _ = self.calls.remove(&started),
        }

        self.lives.keys().try_for_each(|key| self.check_causes(*key))
    }

    /// Records the value that a request has returned now. The value of a missing key is empty.
    pub(super) fn observe(&mut self, key: u8, started: Tick, value: &Bytes) -> Result<(), String> {
        let now = self.tick();
        let lives = self.lives.entry(key).or_default();
        if !value.is_empty() && !lives.iter().any(|life| life.has(value)) {
            lives.push(Life { values: vec![(now, value.clone())], alive_after: started, ended_before: None });
        }

        for life in lives {
            if life.has(value) {
                life.observe(started, now, value)
                    .map_err(|problem| format!("key {key} {problem}: {value:?}, {life:?}"))?;
            } else {
                life.end_if_seen_before(started, now);
            }
        }

        self.check_causes(key)
    }

    /// Finds a separate call for each ended life. The life that has ended first takes the call that succeeds first,
    /// which leaves the most choices to the other lives.
    fn check_causes(&self, key: u8) -> Result<(), String> {
        let mut ended: Vec<_> = self.lives[&key].iter().filter_map(|life| Some((life.ended_before?, life))).collect();
        ended.sort_by_key(|(ended_before, _)| *ended_before);

        let mut calls = self.calls.iter().filter(|(_, call)| call.range.contains(&[key])).peekable();
        let mut unused = BTreeSet::new();
        for (ended_before, life) in ended {
            while let Some((started, call)) = calls.next_if(|(started, _)| **started < ended_before) {
                unused.insert((call.succeeded.unwrap_or(Tick::MAX), *started));
            }

            let Some(&cause) = unused.range((life.alive_after, 0)..).next() else {
                return Err(format!("key {key} has lost a value, and no deletion accounts for that: {life:?}"));
            };
            unused.remove(&cause);
        }

        Ok(())
    }
}

impl Life {
    fn has(&self, value: &[u8]) -> bool {
        value.starts_with(&self.values[0].1[..WRITE_BYTES])
    }

    fn end_if_seen_before(&mut self, started: Tick, now: Tick) {
        if self.values[0].0 < started {
            self.ended_before.get_or_insert(now);
        }
    }

    fn observe(&mut self, started: Tick, now: Tick, value: &Bytes) -> Result<(), &'static str> {
        if self.ended_before.is_some_and(|ended| ended < started) {
            return Err("has a value from before its deletion");
        }

        let agrees = |(seen, old): &(Tick, Bytes)| value.starts_with(old) || *seen > started && old.starts_with(value);
        if !self.values.iter().all(agrees) {
            return Err("has an outdated value, or two histories");
        }

        if self.values.iter().all(|(_, old)| old.len() < value.len()) {
            self.values.push((now, value.clone()));
        }
        self.alive_after = self.alive_after.max(started);
        Ok(())
    }
}
