//! The threads that perform a device's disk calls. The device's thread assigns each job to an idle worker, and starts
//! workers as it needs them. Dropping the pool waits for all workers, so no write can follow the release of the data
//! directory's lock.
//!
//! Two rules decide when a job may start:
//!
//! 1. Background jobs, such as zero-fills and reads, never occupy all workers. They therefore cannot delay a commit.
//! 2. With buffered I/O, only one job at a time writes or fsyncs a file. An fsync also writes back the pages of other
//!    jobs, and the kernel reports a failed writeback only once. A concurrent fsync could otherwise consume the error,
//!    and a lost batch would be acknowledged.

use super::blocking;
use crate::device::syscall::{DiskCall, Submission};
use crossbeam_queue::SegQueue;
use mio::Waker;
use rustix::thread::CpuSet;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;

/// Maximum number of background jobs in progress.
const BACKGROUND_JOBS_MAX: usize = 4;
/// Maximum number of workers. Besides its background jobs, a log writes up to four batches, and fsyncs its current
/// segment and its next one.
const WORKERS_MAX: usize = BACKGROUND_JOBS_MAX + 6;

pub(in crate::device) struct Workers {
    workers: Vec<Worker>,
    /// The device's limit of operations in flight bounds this queue and the queue of results.
    waiting: VecDeque<Job>,
    shared: Arc<Shared>,
    /// The second completion of the last finished job.
    linked: Option<(u64, i32)>,
}

struct Worker {
    sender: mpsc::Sender<Submission>,
    thread: JoinHandle<()>,
    job: Option<Job>,
}

#[derive(Clone, Copy)]
struct Job {
    submission: Submission,
    is_urgent: bool,
    /// The file that no other job may write or fsync at the same time.
    exclusive: Option<RawFd>,
}

struct Shared {
    finished: SegQueue<Finished>,
    waker: Waker,
    eventfd: OnceLock<OwnedFd>,
    cpus: Option<CpuSet>,
    is_buffered: bool,
}

struct Finished {
    worker: usize,
    completions: [Option<(u64, i32)>; 2],
}

impl Workers {
    /// Starts the first worker, so that every job can run even if the process cannot start threads later.
    pub(super) fn new(waker: Waker, cpus: Option<CpuSet>, is_buffered: bool) -> io::Result<Workers> {
        let shared = Arc::new(Shared { finished: SegQueue::new(), waker, eventfd: OnceLock::new(), cpus, is_buffered });

        let mut workers = Workers { workers: Vec::new(), waiting: VecDeque::new(), shared, linked: None };
        workers.start_worker().map_err(|error| {
            let message =
                format!("cannot start a disk thread ({error}); raise ulimit -u, or the container's pids limit");
            io::Error::new(error.kind(), message)
        })?;
        Ok(workers)
    }

    /// Makes the workers also signal `eventfd` whenever a job has finished.
    pub(in crate::device) fn register_eventfd(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        let own = eventfd.try_clone_to_owned()?;
        self.shared.eventfd.set(own).map_err(|_| io::Error::from_raw_os_error(libc::EBUSY))
    }

    /// Queues a job for the next [`dispatch`](Self::dispatch).
    ///
    /// # Safety
    /// The memory and the descriptors of the calls must stay valid until their completions have been returned.
    pub(in crate::device) unsafe fn push(&mut self, submission: Submission, is_urgent: bool) {
        let exclusive = match submission.call {
            DiskCall::Write { fd, .. } | DiskCall::Sync { fd, .. } | DiskCall::Allocate { fd, .. } => Some(fd),
            _ => None,
        };

        let exclusive = exclusive.filter(|_| self.shared.is_buffered);
        self.waiting.push_back(Job { submission, is_urgent, exclusive });
    }

    /// Starts the waiting jobs that may run, oldest first.
    pub(super) fn dispatch(&mut self) {
        while let Some(position) = self.waiting.iter().position(|job| self.may_start(job))
            && let Some(index) = self.idle_worker()
        {
            let job = self.waiting.remove(position).expect("the position is in the queue");

            let worker = &mut self.workers[index];
            worker.job = Some(job);
            worker.sender.send(job.submission).expect("a worker runs until its sender is dropped");
        }
    }

    fn may_start(&self, job: &Job) -> bool {
        let running = || self.workers.iter().filter_map(|worker| worker.job.as_ref());

        let has_capacity = job.is_urgent || running().filter(|other| !other.is_urgent).count() < BACKGROUND_JOBS_MAX;
        let is_file_busy = job.exclusive.is_some() && running().any(|other| other.exclusive == job.exclusive);
        has_capacity && !is_file_busy
    }

    /// If no thread can be started, the job waits for a busy worker.
    fn idle_worker(&mut self) -> Option<usize> {
        match self.workers.iter().position(|worker| worker.job.is_none()) {
            None if self.workers.len() < WORKERS_MAX => self.start_worker().ok(),
            idle => idle,
        }
    }

    fn start_worker(&mut self) -> io::Result<usize> {
        let index = self.workers.len();
        let shared = Arc::clone(&self.shared);
        let (sender, jobs) = mpsc::channel();

        let builder = std::thread::Builder::new().name("raftyard-disk".to_owned());
        let thread = builder.spawn(move || run_worker(index, &shared, &jobs))?;

        self.workers.push(Worker { sender, thread, job: None });
        Ok(index)
    }

    pub(super) fn has_completions(&self) -> bool {
        self.linked.is_some() || !self.shared.finished.is_empty()
    }

    pub(super) fn poll_completion(&mut self) -> Option<(u64, i32)> {
        if self.linked.is_some() {
            return self.linked.take();
        }

        let Finished { worker, completions: [first, linked] } = self.shared.finished.pop()?;
        self.workers[worker].job = None;
        self.linked = linked;
        first
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for Worker { sender, thread, .. } in self.workers.drain(..) {
            drop(sender);
            drop(thread.join());
        }
    }
}

fn run_worker(index: usize, shared: &Shared, jobs: &mpsc::Receiver<Submission>) {
    block_signals();

    // The thread has inherited the CPU of a pinned core. If this call fails, the worker is only slower.
    if let Some(cpus) = &shared.cpus {
        let _ = rustix::thread::sched_setaffinity(None, cpus);
    }

    for submission in jobs {
        // SAFETY: the caller of `Workers::push` keeps the calls valid until it has seen these completions.
        let completions = unsafe { blocking::perform(submission, shared.is_buffered) };
        shared.finished.push(Finished { worker: index, completions });

        // Writing to an eventfd fails only when its counter would overflow.
        drop(shared.waker.wake());
        if let Some(eventfd) = shared.eventfd.get() {
            let _ = rustix::io::write(eventfd, &1_u64.to_ne_bytes());
        }
    }
}

/// On some filesystems, a signal of the application could interrupt an fsync, which would fail the log.
fn block_signals() {
    let mut signals = std::mem::MaybeUninit::uninit();

    // SAFETY: the first call initialises the set, and the second call only reads it.
    unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::super::Epoll;
    use super::*;

    /// Dispatches an fsync for each pair of a descriptor and an urgency. Returns the positions of the jobs that had to
    /// wait, and checks that they run later.
    fn delayed_jobs(is_buffered: bool, jobs: &[(RawFd, bool)]) -> Vec<u64> {
        let mut epoll = Epoll::new(None, is_buffered).unwrap();
        for (user_data, &(fd, is_urgent)) in (0..).zip(jobs) {
            let call = DiskCall::Sync { fd, data_only: true };
            // SAFETY: the call has no memory, and a negative descriptor cannot belong to another file.
            unsafe { epoll.workers.push(Submission { call, user_data, linked: None }, is_urgent) };
        }

        epoll.flush();
        let delayed = epoll.workers.waiting.iter().map(|job| job.submission.user_data).collect();

        for _ in jobs {
            while !epoll.has_completions() {
                epoll.wait(None).unwrap();
            }
            assert_eq!(epoll.poll_completion().unwrap().1, -libc::EBADF);
        }
        delayed
    }

    #[test]
    fn a_commit_overtakes_any_number_of_background_jobs() {
        let mut jobs = vec![(-1, false); 20];
        jobs.push((-1, true));

        assert_eq!(delayed_jobs(false, &jobs), Vec::from_iter(BACKGROUND_JOBS_MAX as u64..20));
    }

    #[test]
    fn fsyncs_of_one_file_overlap_only_with_direct_io() {
        let jobs = [(-1, true), (-1, true), (-2, true), (-1, false)];

        assert!(delayed_jobs(false, &jobs).is_empty());
        assert_eq!(delayed_jobs(true, &jobs), [1, 3]);
    }
}
