//! `raftyard restore`: checks a backup and copies it into empty data directories. When the nodes bootstrap a cluster,
//! each node imports the groups that are assigned to it.

use super::{OperatorError, salvage};
use crate::archive::{self, BackupManifest, FileChecksum, MANIFEST};
use crate::files;
use flate2::bufread::GzDecoder;
use raftyard_node::files::{create_private_dir, private_file};
use raftyard_terminal::progress::Progress;
use raftyard_terminal::stdout::print;
use raftyard_terminal::value::thousands;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Instant;
use tar::EntryType;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// A backup directory or tar archive. Use `-` to read a tar archive from standard input. The archive may be
    /// compressed with gzip.
    #[arg(value_name = "BACKUP")]
    from: PathBuf,
    /// A node's new or empty data directory. Repeat the flag for each node on this host [default: the value of
    /// RAFTYARD_DATA_DIR].
    #[arg(long, value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Only verify the backup's checksums, without restoring it.
    #[arg(long, conflicts_with = "data_dir")]
    check: bool,
}

/// A backup that is being copied.
struct Staging {
    directories: Vec<PathBuf>,
    sums: BTreeMap<usize, FileChecksum>,
    manifest: Option<BackupManifest>,
    progress: Progress,
}

/// Remembers whether reading failed, so that a corrupt archive is distinguished from a full disk.
struct ErrorTrackingReader<R> {
    reader: R,
    failed: bool,
}

impl<R: Read> Read for ErrorTrackingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|_| self.failed = true)
    }
}

/// Decompresses all members of a gzip stream. Like `gzip`, it accepts zeros after the last member, because `bsdtar` pads
/// its output to a whole block. The decoder is `None` only while it is being replaced.
struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() || matches!(member.get_mut().fill_buf()?.first(), None | Some(0)) {
                return Ok(length);
            }
            self.0 = self.0.take().map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

/// The cause is left out, because the `tar` crate quotes arbitrary bytes of the file in it.
fn corrupt_archive(_: io::Error) -> OperatorError {
    OperatorError::Corrupt(
        "the tar archive (if it is compressed with anything but gzip, decompress it first)".to_owned(),
    )
}

fn data_dirs(args: &RestoreArgs) -> Result<Vec<PathBuf>, String> {
    if args.check || !args.data_dir.is_empty() {
        return Ok(args.data_dir.clone());
    }
    let directory = raftyard_terminal::path::from_variable("RAFTYARD_DATA_DIR")?;
    Ok(vec![directory.ok_or("a data directory is required: pass --data-dir <DIR>, or set RAFTYARD_DATA_DIR")?])
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), OperatorError> {
    let data_dirs = data_dirs(args).map_err(OperatorError::Usage)?;
    if let Some(used) = data_dirs.iter().find(|directory| !files::is_empty(directory)) {
        return Err(OperatorError::file(used)(io::Error::other(
            "the directory is not empty: a backup can only be restored into a new or empty directory",
        )));
    }
    let directories = data_dirs.iter().map(|directory| archive::staged(directory)).collect();
    let mut staging = Staging { directories, sums: BTreeMap::new(), manifest: None, progress: Progress::new() };
    let staged = staging.read(&args.from).and_then(|()| staging.finish());
    staging.progress.clear();
    let manifest =
        staged.inspect_err(|_| staging.directories.iter().for_each(|staged| drop(fs::remove_dir_all(staged))))?;
    let next =
        if args.check { "" } else { "; restore the same backup on the remaining new nodes, then start all nodes" };
    let origin = manifest.origin.as_ref().map(|origin| format!("{origin}\n")).unwrap_or_default();
    let gaps = salvage::describe_gaps(&manifest).map(|gaps| format!("warning: {gaps}\n")).unwrap_or_default();
    Ok(print(&format!(
        "{origin}{gaps}{} groups, {} bytes, checksums verified{next}\n",
        manifest.groups.len(),
        thousands(manifest.bytes())
    ))?)
}

impl Staging {
    fn read(&mut self, from: &Path) -> Result<(), OperatorError> {
        let failed = OperatorError::file(from);
        for path in self.directories.iter().flat_map(|staged| staged.parent().into_iter().chain([staged.as_path()])) {
            create_private_dir(path, |_| false).map_err(OperatorError::file(path))?;
        }
        self.progress.phase("reading groups", from.read_dir().map_or(0, Iterator::count) as u64);
        if from == Path::new("-") {
            return self.read_archive(io::stdin().lock());
        }
        if !from.is_dir() {
            return self.read_archive(File::open(from).map_err(failed)?);
        }
        for entry in from.read_dir().map_err(&failed)? {
            let path = entry.map_err(&failed)?.path();
            if path.is_file() {
                self.take(&path, &mut File::open(&path).map_err(OperatorError::file(&path))?)?;
            }
        }
        Ok(())
    }

    fn read_archive(&mut self, mut from: impl Read) -> Result<(), OperatorError> {
        let mut magic = Vec::new();
        from.by_ref().take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let from = magic.chain(from);
        if magic != GZIP_MAGIC {
            return self.read_tar(from);
        }
        let mut decoder = Gunzip(Some(GzDecoder::new(BufReader::new(from))));
        self.read_tar(&mut decoder)?;
        // The checksum of a gzip stream is at its end, after the last entry of the archive.
        io::copy(&mut decoder, &mut io::sink()).map(drop).map_err(corrupt_archive)
    }

    fn read_tar(&mut self, from: impl Read) -> Result<(), OperatorError> {
        for entry in tar::Archive::new(from).entries().map_err(corrupt_archive)? {
            let mut entry = entry.map_err(corrupt_archive)?;
            // Links have no content. `tar` writes a link for a file that it was told to pack twice.
            if matches!(entry.header().entry_type(), EntryType::Link | EntryType::Symlink | EntryType::Directory) {
                continue;
            }
            let path = entry.path().map_err(corrupt_archive)?.into_owned();
            let mut content = ErrorTrackingReader { reader: &mut entry, failed: false };
            match self.take(&path, &mut content) {
                Err(OperatorError::System(error)) if content.failed => return Err(corrupt_archive(error)),
                taken => taken?,
            }
        }
        Ok(())
    }

    /// Ignores files that are not part of a backup.
    fn take(&mut self, path: &Path, content: &mut dyn Read) -> Result<(), OperatorError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == MANIFEST {
            let corrupt = |error| OperatorError::Corrupt(format!("{MANIFEST} ({error})"));
            let manifest = BackupManifest::read(&mut *content).map_err(corrupt)?;
            if self.manifest.as_ref().is_some_and(|earlier| earlier.groups != manifest.groups) {
                return Err(OperatorError::Refused(
                    "the archive contains more than one backup: unpack it, and restore one of its directories".into(),
                ));
            }
            self.manifest = Some(manifest);
        }
        let Some(group_index) = archive::index_of(&name) else { return Ok(()) };
        let create = |directory: &PathBuf| {
            private_file().create(true).truncate(true).open(directory.join(archive::file_name(group_index)))
        };
        let mut copies = self.directories.iter().map(create).collect::<io::Result<Vec<_>>>()?;
        self.sums.insert(group_index, archive::copy(content, &mut copies)?);
        self.progress.draw(Instant::now(), self.sums.len() as u64, self.sums.len().to_string());
        Ok(copies.iter().try_for_each(File::sync_all)?)
    }

    fn finish(&mut self) -> Result<BackupManifest, OperatorError> {
        let manifest = self.manifest.take().ok_or_else(|| OperatorError::Corrupt(MANIFEST.to_owned()))?;
        let group_indexes = (0..manifest.groups.len()).chain(self.sums.keys().copied());
        if let Some(group_index) =
            { group_indexes }.find(|group_index| self.sums.get(group_index) != manifest.groups.get(*group_index))
        {
            return Err(OperatorError::Corrupt(archive::file_name(group_index)));
        }
        self.directories.iter().try_for_each(|path| manifest.write(path).map_err(OperatorError::file(path)))?;
        Ok(manifest)
    }
}
