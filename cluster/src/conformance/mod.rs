//! Checks a [`PartitionStore`], a [`Store`] or an [`Engine`] against the storage contract.
//!
//! The kit need not understand your commands. It generates a fixed log for each of a few partitions or groups. A
//! *reference* instance of your storage applies these logs in the simplest way, and the kit records the responses and
//! the data after each entry. Two other instances then reach the same positions through larger batches, snapshots,
//! removals, restarts and power failures, and must show the same data.
//!
//! `docs/library/testing.md` is the guide, and `docs/library/engine-contract.md` has the rules.
//!
//! # Examples
//!
//! ```
//! use raftyard_cluster::conformance::Fixture;
//! use raftyard_cluster::testing::MemoryStore;
//!
//! let report = Fixture::partition_store(|_directory| Ok(MemoryStore::default())).in_memory().check(1)?;
//! println!("{report}");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod concurrency;
mod groups;
mod history;
mod instance;
mod layout;
mod outcome;
mod partitions;
mod ranges;
mod reference;
mod replica;
mod run;
mod search;
mod steps;
mod transfer;
mod workload;

#[doc(hidden)]
pub use instance::Storage;
pub use outcome::{Report, Rule, Violation};

use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::machine::{Engine, EngineFactory};
use raftyard_node::store::Store;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

type InDirectory<T> = Arc<dyn Fn(&Path) -> io::Result<T> + Send + Sync>;
type Encoder = Arc<dyn Fn(&[u8], u64) -> Bytes + Send + Sync>;

/// Describes how the kit opens your storage, and which requests the storage accepts.
///
/// The function that opens the storage receives an existing directory. Several instances are open at once, each in its
/// own directory. To restart an instance, the kit drops it and passes the same directory again.
#[derive(Clone)]
#[must_use]
pub struct Fixture {
    open: InDirectory<Storage>,
    key: Arc<dyn Fn(u64) -> Bytes + Send + Sync>,
    command: Encoder,
    query: Encoder,
    lose_power: Option<InDirectory<()>>,
    is_in_memory: bool,
    directory: PathBuf,
    timeout: Duration,
}

impl Fixture {
    /// Creates the fixture of a [`PartitionStore`].
    pub fn partition_store<S: PartitionStore>(
        open: impl Fn(&Path) -> io::Result<S> + Send + Sync + 'static,
    ) -> Fixture {
        Fixture::new(Arc::new(move |directory| Ok(Storage::Partitions(Arc::new(open(directory)?)))))
    }

    /// Creates the fixture of a [`Store`].
    pub fn store<S: Store>(open: impl Fn(&Path) -> io::Result<S> + Send + Sync + 'static) -> Fixture {
        Fixture::new(Arc::new(move |directory| Ok(Storage::Store(Arc::new(open(directory)?)))))
    }

    /// Creates the fixture of an [`Engine`] that has its own directory. Each group gets a subdirectory of its instance.
    pub fn engine<E: Engine + 'static>(open: impl Fn(&Path) -> io::Result<E> + Send + Sync + 'static) -> Fixture {
        let open = Arc::new(open);

        Fixture::engines(move |parent| {
            let open = Arc::clone(&open);
            let parent = parent.to_owned();

            Ok(move |group: GroupId| {
                let directory = parent.join(group.0.to_string());
                fs::create_dir_all(&directory)?;
                open(&directory)
            })
        })
    }

    /// Creates the fixture of engines that share a directory or a database. `open` returns their factory.
    pub fn engines<F: EngineFactory + 'static>(
        open: impl Fn(&Path) -> io::Result<F> + Send + Sync + 'static,
    ) -> Fixture {
        Fixture::new(Arc::new(move |directory| Ok(Storage::Engines(Arc::new(open(directory)?)))))
    }

    /// Creates a fixture for the C library, which learns the kind of storage only by opening it.
    #[doc(hidden)]
    pub fn new(open: InDirectory<Storage>) -> Fixture {
        Fixture {
            open,
            key: Arc::new(workload::default_key),
            command: Arc::new(|_, number| number.to_string().into()),
            query: Arc::new(|_, _| Bytes::new()),
            lose_power: None,
            is_in_memory: false,
            directory: std::env::temp_dir(),
            timeout: Duration::from_secs(60),
        }
    }

    /// Sets the function that encodes a command for a key, given a random number below one million. Use the number to
    /// choose among all your kinds of command, including deletions. Default: the number as decimal text.
    pub fn commands<B: Into<Bytes>>(self, command: impl Fn(&[u8], u64) -> B + Send + Sync + 'static) -> Fixture {
        Fixture { command: Arc::new(move |key, number| command(key, number).into()), ..self }
    }

    /// Sets the function that encodes a query whose response shows the effects of a key's commands. The response must
    /// depend only on the replicated data. Default: the empty query.
    pub fn queries<B: Into<Bytes>>(self, query: impl Fn(&[u8]) -> B + Send + Sync + 'static) -> Fixture {
        Fixture { query: Arc::new(move |key, _| query(key).into()), ..self }
    }

    /// Sets the function that returns a key for any number, if your storage accepts only some keys. Keys may repeat.
    /// Default: binary keys of up to 300 bytes, including the empty key.
    pub fn keys<B: Into<Bytes>>(self, key: impl Fn(u64) -> B + Send + Sync + 'static) -> Fixture {
        Fixture { key: Arc::new(move |number| key(number).into()), ..self }
    }

    /// Sets the hook that simulates a power failure. Without it, the kit cannot find a missing fsync.
    ///
    /// The hook receives the directory of an open instance, on which no call is running. The kit then drops the
    /// instance, and opens the directory again. The new instance should find only the writes that were fsynced before
    /// the hook, and possibly some of the other writes. Ignore any fsync that the instance makes while it closes.
    pub fn lose_power(self, hook: impl Fn(&Path) -> io::Result<()> + Send + Sync + 'static) -> Fixture {
        Fixture { lose_power: Some(Arc::new(hook)), ..self }
    }

    /// Declares that a store always opens empty, so that the kit does not restart it. An engine declares this by
    /// returning `None` from [`Engine::durable`].
    pub fn in_memory(self) -> Fixture {
        Fixture { is_in_memory: true, ..self }
    }

    /// Sets the directory in which the kit creates and deletes its own directories. Default: [`std::env::temp_dir`].
    pub fn directory(self, directory: impl Into<PathBuf>) -> Fixture {
        Fixture { directory: directory.into(), ..self }
    }

    /// Sets the time after which one step counts as hanging. The kit then abandons the step's thread, together with
    /// its storage. To make two calls overlap, the kit pauses one of them for up to 1/2,000 of this time, which a store
    /// with a single lock always uses up. Default: 60 seconds.
    pub fn timeout(self, timeout: Duration) -> Fixture {
        Fixture { timeout, ..self }
    }

    /// Checks the storage. The seed determines all requests and steps, but not the timing of concurrent calls.
    ///
    /// # Errors
    /// Returns the first rule that the storage has broken, with a short sequence of steps that breaks it.
    pub fn check(&self, seed: u64) -> Result<Report, Violation> {
        search::check(self, seed)
    }
}

impl fmt::Debug for Fixture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fixture").field("directory", &self.directory).finish_non_exhaustive()
    }
}
