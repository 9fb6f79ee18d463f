//! Commands that span all groups that this node leads. On a per-core port, they span only that core's groups.

use super::cursors::Position;
use super::job::{self, Job, Route};
use super::store::{Group, Store};
use crate::machine::calls::Words;
use crate::machine::clock::Role;
use crate::machine::command::{Draft, Operation, encode};
use crate::machine::number::parse_integer;
use crate::machine::scan::{COUNT_MAX, CURSOR_BITS, Step, parse_cursor};
use crate::reply::answer::{ErrorText, SYNTAX, TOO_MUCH, VALUES_BYTES_MAX, reply};
use crate::reply::{OK, Reply};
use futures_timer::Delay;
use raftyard_node::ReadMode;
use raftyard_node::entries::LogIndex;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often `WAIT` checks the replicas, and the maximum time that it waits.
const WAIT_INTERVAL: Duration = Duration::from_millis(5);
const WAIT_MAX: Duration = Duration::from_secs(60);

const UNKNOWN_CURSOR: &str = "ERR invalid cursor: it has expired, or the node has restarted or no longer has the same \
                              groups; scan all nodes again from cursor 0";

/// Creates a job that receives the indexes of the [locally led groups](led_groups).
fn for_led_groups<F>(
    core: Option<u16>,
    bytes: usize,
    work: impl FnOnce(Arc<Store>, Vec<usize>) -> F + Send + 'static,
) -> Job
where
    F: Future<Output = Result<Reply, ErrorText>> + Send,
{
    Job::exclusive(bytes, move |store| async move {
        let result = match led_groups(&store, core) {
            Ok(led) => work(store, led).await,
            Err(error) => Err(error),
        };
        Ok(result.unwrap_or_else(Reply::error))
    })
}

/// Fails instead of silently skipping a group that has slots but no leader.
fn led_groups(store: &Store, core: Option<u16>) -> Result<Vec<usize>, ErrorText> {
    let served = store.layout.served(store.layout.moved_slots(&store.membership.boundary));
    let served: BTreeSet<usize> = served.map(|(group_index, _)| group_index).collect();
    // A new group without slots may receive some while the job runs. An old group without slots is about to be deleted.
    let is_next = |group_index: usize| group_index >= usize::from(store.layout.current.groups());
    let hosted = store.hosted(core).filter(|(group_index, _)| served.contains(group_index) || is_next(*group_index));

    let roles: Vec<_> = hosted.map(|(group_index, group)| (group_index, group.role())).collect();
    if roles.iter().any(|(group_index, role)| *role == Role::Unknown && served.contains(group_index)) {
        return Err("CLUSTERDOWN some slots currently have no leader: try again soon".into());
    }
    Ok(roles.into_iter().filter(|(_, role)| role.leads()).map(|(group_index, _)| group_index).collect())
}

/// Rejects a command that would miss or repeat the keys that move between groups.
fn check_not_resharding(store: &Store) -> Result<(), ErrorText> {
    match store.layout.next {
        Some(_) => Err("TRYAGAIN a resharding is in progress: repeat the command when it has finished".into()),
        None => Ok(()),
    }
}

/// Queries a group. The result is also current if the group's leadership has moved to another node.
async fn ask(group: &Group, operation: Operation, arguments: Words<'_>) -> Result<Reply, ErrorText> {
    let query = encode(operation, 0, group.clock.lock().now(), arguments.iter().copied());
    let answer = group.read(ReadMode::Follower, query).await.map_err(|error| format!("TRYAGAIN {error}"))?;
    match reply(answer) {
        Reply::Error(refusal) => Err(refusal),
        reply => Ok(reply),
    }
}

pub(super) fn size(core: Option<u16>) -> Job {
    for_led_groups(core, 0, |store, led| async move {
        check_not_resharding(&store)?;

        let mut sum = 0;
        for group_index in led {
            if let Reply::Integer(count) = ask(&store.groups[group_index], Operation::Count, &[]).await? {
                sum += count;
            }
        }
        Ok(Reply::Integer(sum))
    })
}

pub(super) fn keys(core: Option<u16>, pattern: &[u8]) -> Job {
    let options = [b"match", pattern, b"count", COUNT_MAX.to_string().as_bytes()].map(<[u8]>::to_vec);
    for_led_groups(core, pattern.len(), |store, led| async move {
        check_not_resharding(&store)?;

        let mut scan = Scan::new(store.cursors().start(led));
        while !scan.is_finished() {
            scan.step(&store, &options).await?;
            if scan.bytes > VALUES_BYTES_MAX {
                return Err(TOO_MUCH.into());
            }
        }
        Ok(Reply::List(scan.found))
    })
}

pub(super) fn scan(core: Option<u16>, words: Words<'_>) -> Result<Job, ErrorText> {
    let cursor = parse_cursor(words[1])?;
    let count = Step::parse(&words[2..], true)?.count;
    let options: Vec<_> = words[2..].iter().map(|word| word.to_vec()).collect();

    Ok(Job::exclusive(options.iter().map(Vec::len).sum(), move |store| async move {
        let page = async {
            let mut scan = Scan::new(position_of(&store, core, cursor)?);
            while !scan.is_finished() {
                scan.step(&store, &options).await?;
                if scan.position.within > 0 || scan.found.len() >= count || scan.bytes > VALUES_BYTES_MAX / 2 {
                    break;
                }
            }

            let next = if scan.is_finished() { 0 } else { store.cursors().issue(scan.position) };
            Ok::<_, ErrorText>(Reply::List(vec![Reply::text(next.to_string()), Reply::List(scan.found)]))
        };
        Ok(page.await.unwrap_or_else(Reply::error))
    }))
}

/// Returns where the scan with this cursor starts or continues.
fn position_of(store: &Store, core: Option<u16>, cursor: u64) -> Result<Position, ErrorText> {
    if cursor == 0 {
        check_not_resharding(store)?;
        let led = led_groups(store, core)?;
        return Ok(store.cursors().start(led));
    }

    let position = store.cursors().resume(cursor).ok_or(UNKNOWN_CURSOR)?;
    // A client would retry in vain if the replica has moved to another node.
    let next = position.groups[position.finished];
    let is_hosted = store.hosted(None).any(|(group_index, _)| group_index == next);
    if is_hosted { Ok(position) } else { Err(UNKNOWN_CURSOR.into()) }
}

struct Scan {
    position: Position,
    found: Vec<Reply>,
    bytes: usize,
}

impl Scan {
    fn new(position: Position) -> Scan {
        Scan { position, found: Vec::new(), bytes: 0 }
    }

    fn is_finished(&self) -> bool {
        self.position.finished == self.position.groups.len()
    }

    /// Fetches some keys from the first group that is not finished.
    async fn step(&mut self, store: &Store, options: &[Vec<u8>]) -> Result<(), ErrorText> {
        let group = &store.groups[self.position.groups[self.position.finished]];
        let within = self.position.within.to_le_bytes();
        let arguments: Vec<_> = [&within[..]].into_iter().chain(options.iter().map(Vec::as_slice)).collect();
        let Reply::List(items) = ask(group, Operation::Scan, &arguments).await? else {
            unreachable!("a scan is answered with a list");
        };

        for item in items {
            match &item {
                Reply::Integer(next) if *next >> CURSOR_BITS == 0 => self.position.within = *next as u64,
                Reply::Integer(_) => (self.position.finished, self.position.within) = (self.position.finished + 1, 0),
                Reply::Value(key) => {
                    self.bytes += key.len();
                    self.found.push(item);
                }
                _ => unreachable!("a scan is answered with keys and a cursor"),
            }
        }
        Ok(())
    }
}

/// Whether these are valid options for a flush command.
pub(super) fn is_flush_mode(options: Words<'_>) -> bool {
    options.len() <= 1 && options.iter().all(|mode| matches!(&mode.to_ascii_lowercase()[..], b"sync" | b"async"))
}

pub(super) fn flush(core: Option<u16>, words: Words<'_>) -> Result<Job, ErrorText> {
    if !is_flush_mode(&words[1..]) {
        return Err(SYNTAX.into());
    }
    Ok(for_led_groups(core, 0, |store, led| async move {
        check_not_resharding(&store)?;

        for group_index in led {
            let slot = *store.layout.current.range(group_index).start();
            let draft = Draft::new(Operation::BoundedFlush, slot, std::iter::empty(), None);
            let flushed = job::run(Arc::clone(&store), draft, Route::Write).await;
            flushed.map_err(|_| {
                format!(
                    "UNKNOWN the flush may be incomplete, so slots {slot} and above may still contain keys: flush all \
                     nodes again"
                )
            })?;
        }
        Ok(OK)
    }))
}

pub(super) fn wait(core: Option<u16>, words: Words<'_>) -> Result<Job, ErrorText> {
    let wanted = parse_integer(words[1])?;
    let timeout = match parse_integer(words[2]).map_err(|_| "ERR timeout is not an integer or out of range")? {
        ..0 => return Err("ERR timeout is negative".into()),
        0 => WAIT_MAX,
        milliseconds => WAIT_MAX.min(Duration::from_millis(milliseconds as u64)),
    };
    Ok(for_led_groups(core, 0, move |store, led| async move {
        let deadline = Instant::now() + timeout;
        let mut counts = Vec::new();
        for group_index in led {
            counts.push(wait_for_replicas(&store.groups[group_index], wanted, deadline).await?);
        }
        Ok(Reply::Integer(counts.into_iter().min().unwrap_or(0)))
    }))
}

/// Waits until `wanted` other replicas have all currently committed entries, or until the deadline. Returns how many
/// replicas have them.
async fn wait_for_replicas(group: &Group, wanted: i64, deadline: Instant) -> Result<i64, ErrorText> {
    let mut committed: Option<LogIndex> = None;
    loop {
        let status = group.handle.status().await.map_err(|error| format!("TRYAGAIN {error}"))?;
        if !group.role().leads() {
            return Err("TRYAGAIN the leader of some slots has changed".into());
        }
        let committed = *committed.get_or_insert(status.commit_index);
        let count = status.peers.iter().filter(|peer| peer.match_index >= committed).count() as i64;
        if count >= wanted || Instant::now() >= deadline {
            return Ok(count);
        }
        Delay::new(WAIT_INTERVAL).await;
    }
}
