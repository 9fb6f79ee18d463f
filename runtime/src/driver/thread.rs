//! The thread of a core: it opens the log, serves, and shuts down.

use super::batching::Batching;
use super::link::Links;
use super::listener::Listener;
use super::notifier::Notifier;
use super::opening::Opening;
use super::pace::Pace;
use super::polling::Polling;
use super::ring::Ring;
use super::state::Driver;
#[cfg(feature = "executor")]
use super::tasks;
#[cfg(feature = "tls")]
use super::tls::Tls;
use super::yielding::Yielding;
use super::{CoreLost, CoreStart, FIRST_CORE, Ready, Stage, StartError, StartupCommand, clock, socket};
use crate::core::{Core, CoreConfig};
use crate::cores::Cores;
use crate::engine::ApplyThreads;
use crate::group::StateMachineFactory;
use crate::mailbox::Mailbox;
use crate::request::Answer;
use raftyard_storage::device::{UringDisk, VolumeGauge};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{Recovered, Settled, Wal};
use socket2::Socket;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Size of the ring that the log's device uses during startup, in operations.
const RING_ENTRIES: u32 = 64;

/// How long to wait for a port that is in use. The kernel closes the ports of a killed process within milliseconds.
const PORT_PATIENCE: Duration = Duration::from_secs(1);

/// Closes the mailbox however the thread exits, so that no caller waits for a core that has stopped.
struct MailboxCloseGuard(Arc<Mailbox>);

impl Drop for MailboxCloseGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The main function of a core's thread. It reports when the log is open, when the groups are open, and when the core
/// is serving, and waits for instructions from `go` in between. If the core can't start, it reports the reason instead.
pub(super) fn run(
    start: CoreStart,
    opening: Arc<Opening>,
    report: &mpsc::SyncSender<Result<Stage, StartError>>,
    go: &mpsc::Receiver<StartupCommand>,
) -> Result<(), CoreLost> {
    let machines = Arc::clone(&start.machines);
    let _threads = machines.apply_threads().map(ApplyThreads::begin_use);
    #[cfg(feature = "tls")]
    let tls = start.tls.clone().map(|certificates| Box::new(Tls::new(certificates, start.config.cluster)));
    let (trace, polling) = (start.trace.clone(), Polling::new(start.busy_poll));
    // The caller may have abandoned the startup. Sending a report then fails, here or below, and the thread exits.
    let opened = read(start).and_then(|read| {
        let reported = report.send(Ok(Stage::Read(read.wal.places())));
        match reported.is_ok().then(|| go.recv()) {
            Some(Ok(StartupCommand::Settled(settled))) => read.open(&settled, opening).map(Some),
            _ => Ok(None),
        }
    });
    let mut opened = match opened {
        Ok(Some(opened)) => opened,
        Ok(None) => return Ok(()),
        Err(error) => {
            drop(report.send(Err(error)));
            return Ok(());
        }
    };
    let _lifeline = MailboxCloseGuard(Arc::clone(&opened.mailbox));
    let may_have_lost_replicas = opened.core.may_have_lost_replicas();
    let mailbox = Arc::clone(&opened.mailbox);
    let reported = report.send(Ok(Stage::Opened { may_have_lost_replicas, mailbox })).map_err(drop);
    let Ok(StartupCommand::Serve { may_have_lost_replicas, cores }) = reported.and_then(|()| go.recv().map_err(drop))
    else {
        return Ok(());
    };
    if may_have_lost_replicas {
        opened.core.forget();
    }
    // The node has written its manifest, which records the loss.
    opened.core.note_damage();
    if let Some(trace) = trace {
        opened.core.trace_with(trace, clock::now);
    }
    #[cfg(feature = "tls")]
    let opened = Opened { tls, ..opened };
    serve(opened, polling, cores, report)
}

/// A core whose groups are open, before it serves.
struct Opened {
    core: Core,
    socket: Option<Socket>,
    mailbox: Arc<Mailbox>,
    ring: Ring,
    start: Parts,
    #[cfg(feature = "tls")]
    tls: Option<Box<Tls>>,
}

/// The parts of [`CoreStart`] that are needed after opening.
struct Parts {
    id: crate::core::port::CoreId,
    resolver: Arc<dyn super::Resolver>,
    machines: Arc<dyn StateMachineFactory>,
    connect_timeout: Duration,
    volume: Option<VolumeGauge>,
    address: SocketAddr,
    wal_depth: usize,
    #[cfg(feature = "executor")]
    engines: Option<tasks::CoreEngineExecutor>,
}

/// A core whose log is open but whose groups are not.
struct Read {
    wal: Wal,
    recovered: Recovered,
    disk: UringDisk,
    socket: Option<Socket>,
    notifier: Notifier,
    start: CoreStart,
}

/// Pins this thread, if `cpu` is set.
pub(super) fn pin(core: crate::core::port::CoreId, cpu: Option<usize>) -> Result<(), StartError> {
    match cpu {
        Some(cpu) if !core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) => {
            Err(StartError::Pin { core, cpu })
        }
        _ => Ok(()),
    }
}

fn read(start: CoreStart) -> Result<Read, StartError> {
    // Open the device first, so that its disk threads are not confined to this core's CPU.
    let mut disk =
        UringDisk::open_with(start.data_dir.clone(), RING_ENTRIES, start.io_driver).map_err(StartError::Ring)?;
    pin(start.config.core, start.pin)?;
    let address = start.listen;
    let has_port = start.config.core == FIRST_CORE && !start.external_listener;
    let socket = has_port.then(|| socket::bind_with_retry(address, PORT_PATIENCE));
    let socket = socket.transpose().map_err(|error| StartError::listen(address, error))?;
    let notifier = Notifier::new().map_err(StartError::Notifier)?;
    let (wal, recovered) = Wal::open(&mut disk, start.wal.clone(), start.seed).map_err(StartError::Wal)?;
    Ok(Read { wal, recovered, disk, socket, notifier, start })
}

impl Read {
    /// Opens the groups that are on this core, according to the logs of all cores together.
    fn open(self, settled: &Settled, opening: Arc<Opening>) -> Result<Opened, StartError> {
        let Read { mut wal, mut recovered, mut disk, socket, notifier, start } = self;
        let layout = start.config.layout();
        let home = |group| WalId(layout.core_of(group).0);
        let lost = wal.settle_moves(&mut disk, &mut recovered, settled, &home).map_err(StartError::Wal)?;
        let id = start.config.core;
        let CoreConfig { mailbox_max, mailbox_bytes_max, .. } = start.config;
        let now = clock::now();
        let (config, machines, seed) = (start.config, Arc::clone(&start.machines), start.seed);
        let open = move || {
            let mut load = |wal: &Wal, group| wal.load_snapshot(&mut disk, group);
            let mut observe = |group| opening.note(Some(group));
            let core = Core::open_observed(config, wal, recovered, machines, (&mut load, &mut observe), now, seed);
            opening.note(None);
            (core, disk)
        };
        #[cfg(feature = "executor")]
        let (engines, (core, disk)) = tasks::open_core(id, &*start.machines, open).map_err(StartError::Executor)?;
        #[cfg(not(feature = "executor"))]
        let (core, disk) = open();
        let mut core = core.map_err(StartError::Core)?;
        core.measure_with(clock::now);
        if !lost.is_empty() {
            tracing::error!(
                core = id.0,
                groups = lost.len(),
                "some groups were moved to this core, but the core's write-ahead log has lost the records of those \
                 groups"
            );
            core.forget();
        }
        // Until now the device was used synchronously. From now on it shares the core's ring.
        let ring = Ring::new(notifier.as_fd(), disk).map_err(StartError::Ring)?;
        let mailbox = Arc::new(Mailbox::new(mailbox_max, mailbox_bytes_max, notifier.waker()));
        let CoreStart { resolver, machines, connect_timeout, volume, .. } = start;
        let start = Parts {
            id,
            resolver,
            machines,
            connect_timeout,
            volume,
            address: start.listen,
            wal_depth: start.wal.depth,
            #[cfg(feature = "executor")]
            engines,
        };
        Ok(Opened {
            core,
            socket,
            mailbox,
            ring,
            start,
            #[cfg(feature = "tls")]
            tls: None,
        })
    }
}

fn serve(
    opened: Opened,
    polling: Polling,
    cores: Arc<Cores>,
    report: &mpsc::SyncSender<Result<Stage, StartError>>,
) -> Result<(), CoreLost> {
    let Opened { core, socket, mailbox, mut ring, start, .. } = opened;
    let listening = (start.id == FIRST_CORE).then(|| {
        let listener = Listener::new(socket, cores.count())?;
        ring.listen(listener.readiness()?)?;
        io::Result::Ok(listener)
    });
    let listener = match listening.transpose() {
        Ok(listener) => listener,
        Err(error) => {
            drop(report.send(Err(StartError::listen(start.address, error))));
            return Ok(());
        }
    };

    let address = listener.as_ref().and_then(Listener::address).unwrap_or(start.address);
    let mut driver = Driver {
        id: start.id,
        core,
        ring,
        volume: start.volume,
        review_at: clock::now(),
        mailbox: Arc::clone(&mailbox),
        cores,
        links: Links::default(),
        #[cfg(feature = "tls")]
        tls: opened.tls,
        listener,
        handed_over: Vec::new(),
        resolver: start.resolver,
        machines: start.machines,
        connect_timeout: start.connect_timeout,
        accept_again: None,
        requests: VecDeque::new(),
        jobs: Vec::new(),
        results: VecDeque::new(),
        pace: Pace::default(),
        #[cfg(feature = "executor")]
        tasks: Vec::new(),
        #[cfg(feature = "executor")]
        engines: start.engines,
        batching: Batching::new(start.wal_depth),
        polling,
        disk_operations: Vec::new(),
        answers: Vec::new(),
        shutdown_answers: Vec::new(),
        stop_by: None,
        yielding: Yielding::default(),
        stopping: false,
        lost: None,
    };
    driver.share_large_entries();
    drop(report.send(Ok(Stage::Serves(Ready { mailbox, address, io_driver: driver.ring.driver() }))));
    // After a panic the core's state may be inconsistent, so the core must not serve further requests.
    if catch_unwind(AssertUnwindSafe(|| driver.run())).is_err() {
        driver.lose(CoreLost::Panicked { core: driver.id });
    }
    driver.end()
}

impl Driver {
    fn end(mut self) -> Result<(), CoreLost> {
        self.close_queues();
        // Free the port before any caller learns that the core has stopped.
        self.listener = None;
        self.ring.end();
        self.shutdown_answers.drain(..).for_each(Answer::deliver);
        self.lost.take().map_or(Ok(()), Err)
    }

    /// Core 0 receives the application's calls. A task on any core may wait for the next call, and its core waits for that task.
    pub(super) fn close_queues(&self) {
        self.mailbox.close();
        if self.id == FIRST_CORE {
            self.cores.inbox().close();
        }
    }
}
