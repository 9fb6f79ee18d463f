//! The steps in which calls overlap. A store may make any call wait for another, so no step insists on an overlap.

use super::outcome::{Checked, quote, require};
use super::ranges::{describe_difference, scan};
use super::replica::Replica;
use super::transfer::Transfer;
use super::workload::{Part, Shard};
use crate::lock::lock;
use crate::range::Direction;
use bytes::Bytes;
use raftyard_node::service::block_until;
use std::panic::resume_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{slice, thread};

/// The stack size that the C library gives to callbacks.
const STACK_BYTES: usize = 8 << 20;

pub(super) fn storage_thread() -> thread::Builder {
    thread::Builder::new().name("raftyard-check".to_owned()).stack_size(STACK_BYTES)
}

/// Runs queries while a batch is open.
pub(super) fn read_during_batch(replica: &mut Replica<'_>, part: &Part<'_>, pause_max: Duration) -> Checked {
    let is_committing = AtomicBool::new(false);

    let mut write = |pause: &mut dyn FnMut()| {
        replica.write(slice::from_ref(part), &mut || {
            pause();
            is_committing.store(true, Ordering::SeqCst);
        })
    };
    overlap(pause_max, &mut write, &|| {
        let responses = replica.read(part.shard)?;
        let latest = if is_committing.load(Ordering::SeqCst) { part.offsets.end } else { part.offsets.start };
        check_responses(replica, part.shard, &responses, &[part.offsets.start, latest])
    })?;

    replica.record_write(slice::from_ref(part), true);
    Ok(())
}

/// Commits a batch after a scan has visited its first pair.
pub(super) fn write_during_scan(replica: &mut Replica<'_>, part: &Part<'_>, pause_max: Duration) -> Checked {
    let mut read = |pause: &mut dyn FnMut()| {
        let Some(store) = replica.partition_store() else { return Ok(()) };
        let found = scan(store, &part.shard.range, Direction::Forward, &mut |_| {
            pause();
            true
        })?;

        if let (Some(found), Some(expected)) = (&found, &replica.reference.view(part.shard, part.offsets.start).pairs) {
            require!(found == expected, None, "the scan visits {}", describe_difference(found, expected));
        }
        Ok(())
    };
    overlap(pause_max, &mut read, &|| replica.write(slice::from_ref(part), &mut || {}))?;

    replica.record_write(slice::from_ref(part), true);
    Ok(())
}

/// Writes the first part as one batch and the other parts as another. With `pause_max`, the second batch is written
/// while the first is open. Otherwise, the two batches race.
pub(super) fn write_concurrently(
    replica: &mut Replica<'_>,
    parts: &[Part<'_>],
    pause_max: Option<Duration>,
) -> Checked {
    let (first, others) = parts.split_at(1);
    let write_others = || replica.write(others, &mut || {});

    if let Some(pause_max) = pause_max {
        overlap(pause_max, &mut |pause| replica.write(first, pause), &write_others)?;
    } else {
        race(&|| replica.write(first, &mut || {}), &mut |_| write_others())?;
    }

    replica.record_write(parts, false);
    Ok(())
}

/// Finishes each transfer, clears each shard of `cleared`, and syncs, all on separate threads. With `pause_max`, that
/// happens while the batch of `written` is open. Otherwise, the batch races with those calls.
pub(super) fn replace_concurrently(
    replica: &mut Replica<'_>,
    transfers: Vec<Transfer>,
    cleared: &[&Shard],
    written: &[Part<'_>],
    pause_max: Option<Duration>,
) -> Checked {
    let change = |shard: &Shard, offset| (shard.number..shard.number + 1, vec![offset]);
    let mut writes: Vec<_> = transfers.iter().map(|own| (own.shards.clone(), own.offsets.clone())).collect();
    writes.extend(cleared.iter().map(|shard| change(shard, 0)));
    writes.extend(written.iter().map(|part| change(part.shard, part.offsets.end)));

    let mut tasks: Vec<Box<Task<'_>>> = vec![Box::new(|| Ok(replica.instance.sync()?))];
    for shard in cleared {
        tasks.push(Box::new(|| replica.instance.remove(slice::from_ref(*shard))));
    }
    for transfer in transfers {
        tasks.push(installation(replica, transfer));
    }

    match pause_max {
        Some(pause_max) => overlap(pause_max, &mut |pause| replica.write(written, pause), &|| race_all(&tasks)),
        None => race(&|| race_all(&tasks), &mut |_| replica.write(written, &mut || {})),
    }?;
    drop(tasks);

    replica.record_sync();
    replica.record_overlapping(&writes);
    Ok(())
}

fn installation<'a>(replica: &'a Replica<'_>, transfer: Transfer) -> Box<Task<'a>> {
    let transfer = Mutex::new(Some(transfer));

    Box::new(move || {
        let transfer = lock(&transfer).take().expect("a task runs once");
        let replaced = transfer.shards.clone();
        transfer.finish(replica, replaced).map(drop)
    })
}

/// Writes a batch while another thread syncs and reads the other shards. A third thread queries the written shard, if
/// `reads_written` allows that.
pub(super) fn write_under_load(replica: &mut Replica<'_>, part: &Part<'_>, reads_written: bool) -> Checked {
    let write = || replica.write(slice::from_ref(part), &mut || {});
    let write_and_query = || {
        race(&write, &mut |is_running| {
            while reads_written && is_running() {
                let responses = replica.read(part.shard)?;
                check_responses(replica, part.shard, &responses, &[part.offsets.start, part.offsets.end])?;
                thread::yield_now();
            }
            Ok(())
        })
    };

    race(&write_and_query, &mut |_| {
        replica.instance.sync()?;
        let mut others = replica.workload.shards.iter().filter(|shard| shard.number != part.shard.number);
        others.try_for_each(|shard| replica.check_data(shard))
    })?;

    replica.record_sync();
    replica.record_write(slice::from_ref(part), true);
    Ok(())
}

/// Checks that each query has seen the data at one of `offsets`.
fn check_responses(replica: &Replica<'_>, shard: &Shard, responses: &[Bytes], offsets: &[usize]) -> Checked {
    for (number, found) in responses.iter().enumerate() {
        require!(
            offsets.iter().any(|offset| replica.reference.view(shard, *offset).responses[number] == found),
            None,
            "the query {} returns {}, which is not the result of a committed batch",
            shard.queries[number].describe(),
            quote(found)
        );
    }
    Ok(())
}

type Task<'a> = dyn Fn() -> Checked + Sync + 'a;
/// Receives a function that pauses it.
type Pausing<'a> = dyn FnMut(&mut dyn FnMut()) -> Checked + 'a;
/// Receives a function that returns whether the other task is still running.
type Racing<'a> = dyn FnMut(&dyn Fn() -> bool) -> Checked + 'a;

/// Runs `inner` on another thread when `outer` first pauses, or after `outer` if it never pauses. The pause ends
/// after `pause_max`, because `inner` may be waiting for a lock that `outer` holds.
fn overlap(pause_max: Duration, outer: &mut Pausing<'_>, inner: &Task<'_>) -> Checked {
    thread::scope(|scope| {
        let mut task = None;

        let result = outer(&mut || {
            task.get_or_insert_with(|| {
                let (handle, running) = start(scope, inner);
                block_until(&mut running.recv_async(), Instant::now().checked_add(pause_max));
                handle
            });
        });
        result.and(task.map_or_else(inner, join))
    })
}

fn race(other: &Task<'_>, own: &mut Racing<'_>) -> Checked {
    thread::scope(|scope| {
        let (handle, running) = start(scope, other);
        own(&|| !running.is_disconnected()).and(join(handle))
    })
}

fn race_all(tasks: &[Box<Task<'_>>]) -> Checked {
    tasks.split_first().map_or(Ok(()), |(first, others)| race(first, &mut |_| race_all(others)))
}

/// Returns when a new thread is about to run `task`. The channel disconnects when the task has returned.
fn start<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    task: &'scope Task<'_>,
) -> (thread::ScopedJoinHandle<'scope, Checked>, flume::Receiver<()>) {
    let (started, running) = flume::bounded(1);
    let handle = storage_thread().spawn_scoped(scope, move || {
        let _ = started.send(());
        task()
    });

    let _ = running.recv();
    (handle.expect("a thread can be started"), running)
}

fn join(handle: thread::ScopedJoinHandle<'_, Checked>) -> Checked {
    handle.join().unwrap_or_else(|panic| resume_unwind(panic))
}
