//! The node's script cache, and the command `SCRIPT`. The cache is not replicated. Instead, each logged call contains
//! the script's text.

use super::describe::{help, unknown_subcommand};
use super::keyspace::is_flush_mode;
use crate::machine::calls::{Words, wrong_arity};
use crate::machine::script::{check, digest};
use crate::reply::answer::ErrorText;
use crate::reply::{OK, Reply};
use bytes::Bytes;
use futures_timer::Delay;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Beyond this many scripts, the oldest is evicted. Clients load it again after `NOSCRIPT`.
const SCRIPTS_MAX: usize = 1000;
/// After a script that took longer than this, the thread runs no scripts for the same duration.
const QUICK_MAX: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct Scripts(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    texts: HashMap<Vec<u8>, Bytes>,
    oldest_first: VecDeque<Vec<u8>>,
}

impl Scripts {
    /// The text of the script that `EVAL` or `EVALSHA` names.
    pub(super) fn text(&self, word: &[u8], by_digest: bool) -> Result<Bytes, ErrorText> {
        if by_digest {
            self.get(word).ok_or("NOSCRIPT No matching script. Please use EVAL.".into())
        } else {
            self.load(word)
        }
    }

    pub(super) fn answer(&self, words: Words<'_>) -> Result<Reply, ErrorText> {
        match (String::from_utf8_lossy(words[1]).to_ascii_lowercase().as_str(), &words[2..]) {
            ("load", [text]) => self.load(text).map(|_| Reply::text(digest(text))),
            ("exists", digests @ [_, ..]) => Ok(Reply::List(
                digests.iter().map(|digest| Reply::Integer(self.get(digest).is_some().into())).collect(),
            )),
            ("flush", options) if is_flush_mode(options) => {
                *self.cache() = Cache::default();
                Ok(OK)
            }
            ("flush", _) => Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            ("kill", []) => Err("NOTBUSY No scripts in execution right now.".into()),
            ("help", []) => Ok(help(&["LOAD <script>", "EXISTS <sha1> ...", "FLUSH [SYNC|ASYNC]", "KILL"])),
            (name @ ("load" | "exists" | "kill" | "help"), _) => Err(wrong_arity(&format!("script|{name}"))),
            _ => Err(unknown_subcommand("SCRIPT", words[1])),
        }
    }

    fn get(&self, digest: &[u8]) -> Option<Bytes> {
        self.cache().texts.get(&digest.to_ascii_lowercase()).cloned()
    }

    fn load(&self, text: &[u8]) -> Result<Bytes, ErrorText> {
        let digest = digest(text).into_bytes();
        if let Some(known) = self.get(&digest).filter(|known| known == text) {
            return Ok(known);
        }
        check(text)?;
        let (text, mut cache) = (Bytes::copy_from_slice(text), self.cache());
        if cache.texts.insert(digest.clone(), text.clone()).is_none() {
            cache.oldest_first.push_back(digest);
        }
        if cache.texts.len() > SCRIPTS_MAX
            && let Some(oldest) = cache.oldest_first.pop_front()
        {
            cache.texts.remove(&oldest);
        }
        Ok(text)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a script on this thread. The thread gets time for other work between slow scripts, however many connections
/// send them.
pub(super) async fn run_throttled<T>(script: impl FnOnce() -> T) -> T {
    thread_local!(static RESTS_UNTIL: Cell<Instant> = Cell::new(Instant::now()));
    tokio::task::yield_now().await;
    while let Some(rest) = RESTS_UNTIL.get().checked_duration_since(Instant::now()) {
        Delay::new(rest).await;
    }
    let started_at = Instant::now();
    let result = script();
    if started_at.elapsed() > QUICK_MAX {
        RESTS_UNTIL.set(started_at + 2 * started_at.elapsed());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, zip};

    #[test]
    fn a_thread_rests_between_slow_scripts_of_different_connections() {
        let slow = || run_throttled(|| (Instant::now(), std::thread::sleep(2 * QUICK_MAX), Instant::now()));
        let (one, other) = block_on(zip(slow(), slow()));
        assert!(one.0.max(other.0) - one.2.min(other.2) >= QUICK_MAX);
    }
}
