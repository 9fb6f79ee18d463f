//! The startup of a node: it checks the host and the data directory, and then opens and starts the cores.

pub(crate) mod core_count;
pub(crate) mod error;
mod io_driver;
pub(crate) mod preflight;
mod volumes;
pub(crate) mod wal_dirs;
mod wal_stamps;

use crate::node::shutdown;
use crate::settings::config::NodeConfig;
use crate::settings::node_settings::NodeSettings;
use crate::startup::error::OpenError;
use crate::startup::io_driver::Selection;
use crate::startup::preflight::DataDirLock;
use crate::startup::volumes::Volumes;
use crate::startup::wal_dirs::WalDirs;
use raftyard_runtime::cause::Cause;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::core::{CoreConfig, Directory};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::driver::{self, CoreRunning, CoreStart, CoreStarting};
use raftyard_runtime::group::StateMachineFactory;
use raftyard_storage::device::{IoDriver, UringDisk};
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::io::WalId;
use raftyard_storage::manifest::{ClusterId, Manifest};
use raftyard_storage::redistribute::{Plan, RedistributeError, clear_copies, forget, redistribute};
use raftyard_storage::wal::StoreId;
use std::path::Path;
use std::sync::Arc;

const LOG_TARGET: &str = "raftyard::startup";

/// The parts of a node that is serving.
pub(crate) struct Started {
    pub(crate) cores: Vec<CoreRunning>,
    pub(crate) router: Arc<Cores>,
    pub(crate) lock: DataDirLock,
    /// Whether the node has ever lost log records.
    pub(crate) forgetful: bool,
    pub(crate) startup_rank: u16,
    pub(crate) io_driver: IoDriver,
}

/// Starts a node. The caller must have validated the settings.
pub(crate) fn start(settings: &NodeSettings, machines: Arc<dyn StateMachineFactory>) -> Result<Started, OpenError> {
    let NodeSettings { config, options, .. } = settings;
    settings.check_tls()?;
    shutdown::wait_for_background_shutdowns();
    // Check the CPUs before the limit for locked memory. Too many cores also exceed that limit, but the number of cores
    // is the setting that the user must change.
    let cpus =
        if config.pin && options.cpus.is_empty() { preflight::cpus(config.cores)? } else { options.cpus.clone() };
    if !options.cpus.is_empty() {
        // The cores would fail only after the logs have been redistributed.
        raftyard_runtime::driver::check_pins(&cpus).map_err(OpenError::of_core)?;
    }
    preflight::raise_descriptor_limit(config.cores, config.peers.len())?;
    let selection = Selection::for_host(options.io_driver, needs_executor(&*machines), config.cores)?;

    let (mut lock, mut directories) = preflight::prepare_data_dir(&config.data_dir, config.durability)?;
    let wal_dirs = WalDirs::check(&config.data_dir, &options.wal_dirs)?;
    directories.extend_from_slice(&options.wal_dirs);

    let selection = selection.for_directories(&directories)?;
    let mut settings = settings.clone();
    settings.options.io_driver = selection.driver;

    let path = config.data_dir.clone();
    let mut disk = UringDisk::open_with(path.clone(), MANIFEST_RING_ENTRIES, selection.driver)
        .map_err(|error| OpenError::Disk { path: path.clone(), error })?;
    let found = Manifest::load(&mut disk).map_err(|error| OpenError::storage(&path, error))?;
    found.as_ref().map_or(Ok(()), |manifest| check_manifest(manifest, config))?;
    wal_dirs.lock_dirs(&mut lock)?;
    let listed = found.as_ref().map_or(&[][..], |manifest| &manifest.wals);
    wal_dirs.create(config.cores, config.durability, listed, random()? as u64)?;
    wal_dirs.lock(&mut lock)?;
    wal_dirs.stamp()?;
    let found = found.map(|manifest| redistribute_if_needed(&mut disk, manifest, &settings)).transpose()?;
    wal_dirs.remove_unused(config.cores)?;
    let starts = Incarnations::load(&mut disk).map_err(|error| OpenError::storage(&path, error))?;
    let found = match found {
        Some(manifest) if starts.outdated => Some(discard_replicas(&manifest, &settings)?),
        found => found,
    };
    let start = record_startup(&mut disk, starts, &path)?;
    let store = match &found {
        Some(manifest) => manifest.store,
        None => StoreId(random()?),
    };
    let mut starting = Vec::with_capacity(usize::from(config.cores));
    let logs = (store, found.is_some());
    let lost = match open_cores(&mut starting, &settings, logs, &start, &cpus, machines) {
        Ok(lost) => lost,
        Err(error) => {
            shutdown::abandon(starting, lock);
            return Err(error);
        }
    };
    let forgetful = lost || found.as_ref().is_some_and(|manifest| manifest.forgetful);
    if let Some(manifest) = found.as_ref().filter(|manifest| manifest.forgetful != forgetful) {
        // Record this before any core serves. Otherwise the node could create a group whose replica it has lost.
        let marked = Manifest { forgetful, ..manifest.clone() };
        if let Err(error) = marked.replace(&mut disk) {
            starting.into_iter().for_each(CoreStarting::abandon);
            return Err(OpenError::storage(&path, error));
        }
    }
    if found.is_none() {
        // Write the manifest only when every log exists, because it lists them. Write it before any core contacts a
        // peer: peers remember this node's store id, and a crash could otherwise make the node forget it.
        let wals = (0..config.cores).map(WalId).collect();
        let (node, cluster) = (config.node, ClusterId(config.cluster));
        let manifest = Manifest { node, cluster, store, wals, forgetful: false, unsettled: false };
        if let Err(error) = manifest.create(&mut disk) {
            starting.into_iter().for_each(CoreStarting::abandon);
            return Err(OpenError::storage(&path, error));
        }
    }
    let (cores, router) = serve_cores(starting, forgetful)?;

    // A single core may have fallen back, because it could not create its ring.
    let mut drivers = cores.iter().filter_map(|core| core.io_driver);
    let io_driver = drivers.find(|driver| *driver != IoDriver::IoUring).unwrap_or(IoDriver::IoUring);

    selection.log_fallback();
    tracing::info!(
        target: LOG_TARGET,
        node = %config.node, address = %cores[0].address, cores = cores.len(), %io_driver, "the node is serving"
    );
    Ok(Started { cores, router, lock, forgetful, startup_rank: starts.next_rank(), io_driver })
}

#[cfg(feature = "executor")]
fn needs_executor(machines: &dyn StateMachineFactory) -> bool {
    machines.apply_threads().is_some_and(|threads| threads.are_on_cores())
}

#[cfg(not(feature = "executor"))]
fn needs_executor(_: &dyn StateMachineFactory) -> bool {
    false
}

/// The manifest is read and written with one operation at a time.
const MANIFEST_RING_ENTRIES: u32 = 4;

fn check_manifest(manifest: &Manifest, config: &NodeConfig) -> Result<(), OpenError> {
    let path = config.data_dir.clone();
    if manifest.cluster.0 != config.cluster {
        return Err(OpenError::OtherCluster { path, found: manifest.cluster.0, expected: config.cluster });
    }
    if manifest.node != config.node {
        return Err(OpenError::OtherNode { path, found: manifest.node, expected: config.node });
    }
    Ok(())
}

/// Redistributes the groups if the directory was last used with another number of cores.
fn redistribute_if_needed(
    disk: &mut UringDisk,
    manifest: Manifest,
    settings: &NodeSettings,
) -> Result<Manifest, OpenError> {
    let cores = settings.config.cores;
    if manifest.wals.len() == usize::from(cores) && !manifest.unsettled {
        clear_copies(disk, &manifest).map_err(|error| logs_not_prepared(&settings.config, &error))?;
        return Ok(manifest);
    }
    tracing::warn!(
        target: LOG_TARGET,
        logs = manifest.wals.len(),
        cores,
        "the number of cores has changed; redistributing the groups, which may take a while"
    );
    with_logs(settings, |disk, plan| redistribute(disk, &manifest, plan))
}

/// Gives this startup a random name, and appends the name to the record of earlier startups.
fn record_startup(disk: &mut UringDisk, starts: Incarnations, path: &Path) -> Result<(u64, Incarnations), OpenError> {
    let boot = random()? as u64;
    let updated = starts.add_startup(disk, boot).map_err(|error| OpenError::storage(path, error))?;
    Ok((boot, updated))
}

/// Discards the replicas of a data directory that is an older copy.
fn discard_replicas(manifest: &Manifest, settings: &NodeSettings) -> Result<Manifest, OpenError> {
    tracing::warn!(
        target: LOG_TARGET,
        data_dir = %settings.config.data_dir.display(),
        "the data directory is an older copy of this node's data; the node discards its replicas and receives their \
         data again from the other nodes"
    );
    with_logs(settings, |disk, plan| forget(disk, manifest, plan))
}

/// Changes the logs of a node while none of its cores is running.
fn with_logs(
    settings: &NodeSettings,
    change: impl FnOnce(&mut UringDisk, &Plan<'_>) -> Result<Manifest, RedistributeError>,
) -> Result<Manifest, OpenError> {
    let NodeSettings { config, options, .. } = settings;
    let (path, cores) = (config.data_dir.clone(), config.cores);
    // Use a separate device, so that dropping it closes all files that are opened here.
    let disk = UringDisk::open_with(path.clone(), MANIFEST_RING_ENTRIES, options.io_driver);
    let mut disk = disk.map_err(|error| OpenError::Disk { path: path.clone(), error })?;
    let layout = settings.layout();
    let volumes = Volumes::open(config)?;
    let plan = Plan {
        logs: cores,
        config: &|wal, initialised| volumes.wal_config(settings, wal, initialised),
        home: &|group| WalId(layout.core_of(group).0),
        seed: random()? as u64,
    };
    change(&mut disk, &plan).map_err(|error| logs_not_prepared(config, &error))
}

fn logs_not_prepared(config: &NodeConfig, error: &RedistributeError) -> OpenError {
    let cause = if matches!(error, RedistributeError::NoRoom { .. }) { Cause::DiskFull } else { Cause::Storage };
    let (path, cores) = (config.data_dir.display(), config.cores);

    OpenError::failed(cause, format!("data_dir = {path}: the logs cannot be prepared for {cores} cores: {error}"))
}

/// Opens the logs of all cores in parallel. No core serves yet. Returns whether a log may have lost replicas without a
/// trace. On an error, the caller must abandon the cores in `starting`.
fn open_cores(
    starting: &mut Vec<CoreStarting>,
    settings: &NodeSettings,
    (store, initialised): (StoreId, bool),
    (boot, starts): &(u64, Incarnations),
    cpus: &[usize],
    machines: Arc<dyn StateMachineFactory>,
) -> Result<bool, OpenError> {
    let NodeSettings { config, options, .. } = settings;
    let resolver = &options.resolver.clone().unwrap_or_else(|| Arc::new(config.peers.clone()));
    let shared = CoreConfig { store, boot: *boot, start: starts.last, names: starts.names, ..settings.core() };
    let mut volumes = Volumes::open(config)?;

    for number in 0..config.cores {
        let core = CoreId(number);
        let peers = Arc::clone(resolver);
        let directory = Directory(Some(Arc::new(move |node| peers.address(node, CoreId(0)).is_some())));
        let core_start = CoreStart {
            config: CoreConfig { core, directory, ..shared.clone() },
            wal: volumes.wal_config(settings, WalId(number), initialised),
            volume: volumes.take_gauge(core),
            data_dir: config.data_dir.clone(),
            listen: config.listen,
            resolver: Arc::clone(resolver),
            pin: cpus.get(usize::from(number)).copied(),
            machines: Arc::clone(&machines),
            connect_timeout: config.connect_timeout,
            seed: random()? as u64,
            trace: options.trace.clone(),
            engine_open_timeout: Some(options.engine_open_timeout),
            busy_poll: options.busy_poll,
            external_listener: options.external_listener,
            io_driver: options.io_driver,
            #[cfg(feature = "tls")]
            tls: options.tls.clone(),
        };
        starting.push(driver::start(core_start).map_err(OpenError::of_core)?);
    }
    driver::opened(starting).map_err(OpenError::of_core)
}

/// Lets all cores serve. On an error, all cores are shut down.
fn serve_cores(starting: Vec<CoreStarting>, forgetful: bool) -> Result<(Vec<CoreRunning>, Arc<Cores>), OpenError> {
    let router = driver::cores(&starting);
    let mut serving = Vec::with_capacity(starting.len());
    let mut failed = None;
    for core in starting {
        match core.serve(forgetful, &router) {
            Ok(core) => serving.push(core),
            Err(error) => {
                failed.get_or_insert(error);
            }
        }
    }
    let Some(error) = failed else { return Ok((serving, router)) };
    serving.iter().for_each(CoreRunning::shut_down);
    for core in serving {
        if let Err(lost) = core.join() {
            tracing::error!(target: LOG_TARGET, "{lost}");
        }
    }
    Err(OpenError::of_core(error))
}

fn random() -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()).map_err(|error| {
        OpenError::failed(Cause::Host, format!("cannot get random numbers from the operating system: {error}"))
    })?;
    // For requests of up to 256 bytes, `getrandom` never returns a partial result.
    assert_eq!(got, bytes.len(), "getrandom returns small requests in full");
    Ok(u128::from_le_bytes(bytes))
}
