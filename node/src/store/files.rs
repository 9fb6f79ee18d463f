//! Snapshots that consist of files.
//!
//! The stream has one record per file: the name's length (`u16`), the name, a [`FileId`], and a flag byte. If the flag is 0, the
//! content follows, and the id's checksum is unused. If it is 1, the receiver has a file with this id. The receiver's reply to the
//! offer is a list of ids. Numbers are little-endian.

use super::Snapshot;
use crate::Bytes;
use crate::files::create_dir_durably;
use crate::machine::SnapshotSource;
use raftyard_runtime::sync::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::Xxh3;

/// Identifies the content of a file by its length (`u64`) and its XXH3-128 checksum.
type FileId = [u8; 24];

const ID_BYTES: usize = size_of::<FileId>();
/// After this long, a transfer starts no further checksum, because its sender is waiting for the reply.
const HASHING_TIME_MAX: Duration = Duration::from_secs(1);
/// Maximum size of a file that is reused. The sender computes the checksums of a few files in one job, and its group cannot apply
/// commands during that job.
const REUSABLE_BYTES_MAX: u64 = 256 << 20;
/// The cached ids are forgotten when there are more than this.
const IDS_MAX: usize = 1 << 16;
/// The prefix of the directories that [`Staging`] creates.
const PREFIX: &str = "incoming-";

/// Sends the files in a directory, such as a RocksDB checkpoint, and deletes the directory when it is dropped.
#[derive(Debug)]
pub struct FileSource {
    directory: TemporaryDirectory,
    /// The files that have not been started, last first.
    names: Vec<OsString>,
    current: Option<io::Take<File>>,
    receiver_has: BTreeSet<FileId>,
}

impl FileSource {
    /// Takes ownership of `directory`. Its files must not change afterwards, and may be hard links.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be listed, or if it contains anything but regular files. The directory is
    /// deleted in that case too.
    pub fn new(directory: impl Into<PathBuf>) -> io::Result<FileSource> {
        let (directory, mut names) = (TemporaryDirectory(directory.into()), Vec::new());
        for entry in fs::read_dir(&directory.0)? {
            let entry = entry?;
            if !entry.file_type()?.is_file() {
                let path = entry.path();
                return Err(invalid(format!(
                    "{} is not a regular file; a snapshot can contain only files",
                    path.display()
                )));
            }
            names.push(entry.file_name());
        }
        names.sort_unstable_by(|left, right| right.cmp(left));
        Ok(FileSource { directory, names, current: None, receiver_has: BTreeSet::new() })
    }

    /// Opens a file, and returns the start of its record.
    fn start_file(&mut self, name: &OsStr) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.directory.0.join(name))?;
        let length = file.metadata()?.len();
        // Only a file of the same length can have the same content.
        let may_match = self.receiver_has.range(file_id(length, 0)..=file_id(length, u128::MAX)).next().is_some();
        let id = if may_match { identify(&mut file)? } else { file_id(length, 0) };
        let is_skipped = may_match && self.receiver_has.contains(&id);
        file.rewind()?;
        self.current = (!is_skipped).then(|| file.take(length));
        let name_bytes = u16::try_from(name.len()).map_err(io::Error::other)?;
        Ok([&name_bytes.to_le_bytes(), name.as_bytes(), &id, &[u8::from(is_skipped)]].concat())
    }
}

impl SnapshotSource for FileSource {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if let Some(file) = self.current.as_mut().filter(|file| file.limit() > 0) {
            let mut chunk = vec![0; file.limit().min(bytes_max.max(1) as u64) as usize];
            file.read_exact(&mut chunk)?;
            return Ok(Some(chunk.into()));
        }
        self.names.pop().map(|name| self.start_file(&name).map(Bytes::from)).transpose()
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.receiver_has = reply.as_chunks().0.iter().copied().collect();
    }
}

/// The directory in which a store receives snapshots that consist of files.
#[derive(Debug)]
pub struct Staging {
    root: PathBuf,
    /// The locked directory. Each transfer also holds it, so that no other `Staging` deletes its files.
    lock: Arc<File>,
    next: AtomicU64,
    /// The ids of the files that earlier transfers have read, by their device, inode, length and modification time.
    ids: Mutex<BTreeMap<[u64; 5], FileId>>,
}

impl Staging {
    /// Creates the directory if necessary, and removes the transfers that an earlier process has left in it. Call this once, at
    /// startup. Only the owner can access a new directory. It should be on the same filesystem as the store.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be created or cleaned, or if another `Staging` or its transfers still use it.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<Staging> {
        let root = root.into();
        create_dir_durably(&root)?;
        let lock = Arc::new(lock_directory(&root)?);
        for entry in fs::read_dir(&root)? {
            let entry = entry?;
            if entry.file_name().as_bytes().starts_with(PREFIX.as_bytes()) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(Staging { root, lock, next: AtomicU64::new(0), ids: Mutex::default() })
    }

    /// Starts to receive the files of a [`FileSource`].
    ///
    /// `reusable` lists local files that never change, such as the tables of an LSM tree. The sender skips every file that has the
    /// same length and checksum as one of them, whatever its name. This call starts no new checksum after one second, and
    /// remembers the checksums for later transfers. It ignores the files that it has had no time for, files above 256 MiB, symbolic
    /// links, files that cannot be hard-linked, and all files after the first 1,365.
    ///
    /// # Errors
    /// Returns an error if the transfer's directory cannot be created, or if a file cannot be read.
    pub fn receive(&self, reusable: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<FileSink> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let directory = TemporaryDirectory(self.root.join(format!("{PREFIX}{number}")));
        DirBuilder::new().recursive(true).mode(0o700).create(directory.files())?;
        let (mut links, start) = (BTreeMap::new(), Instant::now());
        for (number, path) in reusable.into_iter().take(Snapshot::HEADER_BYTES_MAX / ID_BYTES).enumerate() {
            // The link keeps the content, even if the store deletes the file during the transfer.
            let link = directory.0.join(number.to_string());
            let is_reusable = |status: fs::Metadata| status.is_file() && status.len() <= REUSABLE_BYTES_MAX;
            if fs::hard_link(path, &link).is_ok() && is_reusable(fs::symlink_metadata(&link)?) {
                links.extend(self.id_of(&link, start.elapsed() < HASHING_TIME_MAX)?.map(|id| (id, link)));
            }
        }
        Ok(FileSink { directory, links, head: Vec::new(), current: None, lock: Arc::clone(&self.lock) })
    }

    fn id_of(&self, path: &Path, may_read: bool) -> io::Result<Option<FileId>> {
        let mut file = File::open(path)?;
        let ids = || lock(&self.ids);
        let status = file.metadata()?;
        let key = [status.dev(), status.ino(), status.len(), status.mtime() as u64, status.mtime_nsec() as u64];
        let known = ids().get(&key).copied();
        if known.is_some() || !may_read {
            return Ok(known);
        }
        let (id, mut ids) = (identify(&mut file)?, ids());
        if ids.len() >= IDS_MAX {
            ids.clear();
        }
        ids.insert(key, id);
        Ok(Some(id))
    }
}

/// Receives the files of a snapshot. Call its methods from the methods of your [`StoreSink`](super::StoreSink) that have the same
/// names. Dropping it deletes the files.
#[derive(Debug)]
pub struct FileSink {
    directory: TemporaryDirectory,
    links: BTreeMap<FileId, PathBuf>,
    /// The incomplete start of the next record.
    head: Vec<u8>,
    /// The file that is being written, and the number of bytes that it still lacks.
    current: Option<(File, u64)>,
    lock: Arc<File>,
}

impl FileSink {
    /// Returns the list of the files that the sender may skip.
    #[must_use]
    pub fn reply(&self) -> Bytes {
        self.links.keys().flatten().copied().collect()
    }

    /// Receives the next chunk.
    ///
    /// # Errors
    /// Returns an error if the stream is invalid, or if a file cannot be written.
    pub fn write(&mut self, mut chunk: &[u8]) -> io::Result<()> {
        while !chunk.is_empty() {
            let taken;
            if let Some((file, missing)) = &mut self.current {
                (taken, chunk) = chunk.split_at((*missing).min(chunk.len() as u64) as usize);
                file.write_all(taken)?;
                *missing -= taken.len() as u64;
            } else {
                (taken, chunk) = chunk.split_at((self.head_bytes() - self.head.len()).min(chunk.len()));
                self.head.extend_from_slice(taken);
                if self.head.len() == self.head_bytes() {
                    self.start_file()?;
                }
            }
            if let Some((file, _)) = self.current.take_if(|(_, missing)| *missing == 0) {
                file.sync_all()?;
            }
        }
        Ok(())
    }

    /// Fsyncs the directory, and returns the files.
    ///
    /// # Errors
    /// Returns an error if the stream is incomplete, or if the fsync fails.
    pub fn finish(self) -> io::Result<StagedFiles> {
        if self.current.is_some() || !self.head.is_empty() {
            return Err(invalid("the snapshot ends within a file".to_owned()));
        }
        let path = self.directory.files();
        File::open(&path)?.sync_all()?;
        Ok(StagedFiles { path, _directory: self.directory, _lock: self.lock })
    }

    /// The size of the start of the current record, as far as it is known.
    fn head_bytes(&self) -> usize {
        2 + self.head.first_chunk().map_or(0, |length| usize::from(u16::from_le_bytes(*length)) + ID_BYTES + 1)
    }

    fn start_file(&mut self) -> io::Result<()> {
        let head = std::mem::take(&mut self.head);
        let (name, [id @ .., flag]) = head[2..].split_last_chunk::<{ ID_BYTES + 1 }>().expect("the start is complete");
        let name = OsStr::from_bytes(name);
        if Path::new(name).file_name() != Some(name) {
            return Err(invalid(format!("the snapshot contains the invalid file name {name:?}")));
        }
        let path = self.directory.files().join(name);
        if *flag == 0 {
            let length = u64::from_le_bytes(*id.first_chunk().expect("an id starts with the length"));
            self.current = Some((File::create_new(path)?, length));
            return Ok(());
        }
        let link =
            self.links.get(id).ok_or_else(|| invalid(format!("the snapshot omits {name:?}, which this node lacks")))?;
        fs::hard_link(link, &path)?;
        File::open(path)?.sync_all()
    }
}

/// The complete and fsynced files of a snapshot. Move them, or their directory, into the store. Dropping this deletes the rest.
#[derive(Debug)]
pub struct StagedFiles {
    path: PathBuf,
    _directory: TemporaryDirectory,
    _lock: Arc<File>,
}

impl StagedFiles {
    /// Returns the directory that contains the files, under the names that they had on the sender.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

#[derive(Debug)]
struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    fn files(&self) -> PathBuf {
        self.0.join("files")
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "cannot delete the files of a snapshot");
        }
    }
}

fn lock_directory(path: &Path) -> io::Result<File> {
    let directory = File::open(path)?;
    let locked = directory.try_lock().or_else(|_| {
        // A node that this process has dropped may still be stopping.
        crate::node::shutdown::wait_for_background_shutdowns();
        directory.try_lock()
    });
    match locked {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => {
            let problem = format!("{} is in use by another store; close that store first", path.display());
            Err(io::Error::new(io::ErrorKind::ResourceBusy, problem))
        }
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn file_id(length: u64, checksum: u128) -> FileId {
    let mut id = [0; ID_BYTES];
    id[..8].copy_from_slice(&length.to_le_bytes());
    id[8..].copy_from_slice(&checksum.to_le_bytes());
    id
}

fn identify(file: &mut File) -> io::Result<FileId> {
    let (mut hasher, mut buffer, mut length) = (Xxh3::new(), vec![0; 256 << 10], 0);
    while let count @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
        length += count as u64;
    }
    Ok(file_id(length, hasher.digest128()))
}

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory_with(root: &Path, name: &str, files: &[(&str, &[u8])]) -> PathBuf {
        let path = root.join(name);
        fs::create_dir(&path).unwrap();
        files.iter().for_each(|(name, content)| fs::write(path.join(name), content).unwrap());
        path
    }

    /// Returns the whole stream of a source that has received the sink's reply.
    fn stream(mut source: FileSource, sink: &FileSink) -> Vec<u8> {
        source.on_accepted(&sink.reply());
        std::iter::from_fn(|| source.next(100).unwrap()).flatten().collect()
    }

    #[test]
    fn a_reusable_symlink_never_replaces_the_content() {
        for is_absolute in [true, false] {
            let root = tempfile::tempdir().unwrap();
            let local = directory_with(root.path(), "local", &[("cold", &[1; 5000])]);
            let target = if is_absolute { local.join("cold") } else { "cold".into() };
            std::os::unix::fs::symlink(target, local.join("a.sst")).unwrap();
            let staging = Staging::open(root.path().join("staging")).unwrap();
            let mut sink = staging.receive([local.join("a.sst")]).unwrap();
            let checkpoint = directory_with(root.path(), "checkpoint", &[("a.sst", &[1; 5000])]);
            let sent = stream(FileSource::new(checkpoint).unwrap(), &sink);
            sink.write(&sent).unwrap();
            let staged = sink.finish().unwrap();
            fs::remove_dir_all(local).unwrap();
            assert_eq!(fs::read(staged.path().join("a.sst")).unwrap(), [1; 5000]);
        }
    }

    #[test]
    fn a_file_that_takes_too_long_to_hash_is_not_offered_for_reuse() {
        let root = tempfile::tempdir().unwrap();
        let large = root.path().join("large.sst");
        File::create(&large).unwrap().set_len(REUSABLE_BYTES_MAX + 1).unwrap();
        let staging = Staging::open(root.path().join("staging")).unwrap();
        assert!(staging.receive([large]).unwrap().reply().is_empty());
    }

    #[test]
    fn files_are_skipped_by_content_and_never_by_name() {
        let root = tempfile::tempdir().unwrap();
        let files: [(&str, &[u8]); 3] = [("a.sst", &[1; 5000]), ("b.sst", &[2; 300]), ("empty", b"")];
        let local = directory_with(root.path(), "local", &[("other.sst", &[1; 5000]), ("b.sst", &[3; 300])]);
        let staging = Staging::open(root.path().join("staging")).unwrap();
        for chunk_bytes in [1, 7, 10_000] {
            let checkpoint = directory_with(root.path(), "checkpoint", &files);
            let mut sink = staging.receive(["other.sst", "b.sst", "missing"].map(|name| local.join(name))).unwrap();
            let sent = stream(FileSource::new(&checkpoint).unwrap(), &sink);
            assert!((300..500).contains(&sent.len()), "only b.sst is sent, not {} bytes", sent.len());
            assert!(!checkpoint.exists());
            sent.chunks(chunk_bytes).for_each(|chunk| sink.write(chunk).unwrap());
            let staged = sink.finish().unwrap();
            assert_eq!(fs::read_dir(staged.path()).unwrap().count(), 3);
            assert!(files.iter().all(|(name, content)| fs::read(staged.path().join(name)).unwrap() == *content));
        }
        assert_eq!(fs::read_dir(root.path().join("staging")).unwrap().count(), 0);
    }

    #[test]
    fn truncated_streams_and_paths_outside_the_directory_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        let staging = Staging::open(root.path().join("staging")).unwrap();
        let receive = || staging.receive([""; 0]).unwrap();
        let sent =
            stream(FileSource::new(directory_with(root.path(), "from", &[("abcd", b"data")])).unwrap(), &receive());
        for length in 1..sent.len() {
            let mut sink = receive();
            sink.write(&sent[..length]).unwrap();
            assert!(sink.finish().is_err(), "{length} bytes");
        }
        for name in [b"../x", b"/abc", b"a/bc", b"ab/."] {
            assert!(receive().write(&[&sent[..2], name, &sent[6..]].concat()).is_err());
        }
    }

    #[test]
    fn only_the_owner_can_access_the_received_files() {
        let root = tempfile::tempdir().unwrap();
        let staging = root.path().join("staging");
        let staged = Staging::open(&staging).unwrap().receive([""; 0]).unwrap().finish().unwrap();

        for directory in staged.path().ancestors().take_while(|directory| directory.starts_with(&staging)) {
            assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700, "{directory:?}");
        }
    }

    #[test]
    fn startup_removes_only_stale_transfers() {
        let root = tempfile::tempdir().unwrap();
        std::mem::forget(Staging::open(root.path()).unwrap().receive([""; 0]).unwrap().directory);
        fs::write(root.path().join("keep"), "").unwrap();
        Staging::open(root.path()).unwrap();
        let names: Vec<_> = fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["keep"]);
    }

    #[test]
    fn a_directory_cannot_be_opened_again_while_it_has_a_transfer() {
        let root = tempfile::tempdir().unwrap();
        let staged = Staging::open(root.path()).unwrap().receive([""; 0]).unwrap().finish().unwrap();
        assert_eq!(Staging::open(root.path()).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        assert!(staged.path().exists());
        drop(staged);
        Staging::open(root.path()).unwrap();
    }
}
