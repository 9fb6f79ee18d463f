//! `raftyard restore`: checks a backup, and puts it into empty data directories. Their nodes import it when they found a
//! cluster, each the groups that it is to hold.

use super::OperatorError;
use crate::cli::progress::Progress;
use crate::cli::stdout::say;
use crate::durable::make_durably;
use crate::numbers::thousands;
use crate::serve::archive::{self, MANIFEST, Manifest, Sum};
use crate::serve::files;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Instant;

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A backup directory or tar archive, or - to read a tar archive from standard input.
    #[arg(value_name = "BACKUP")]
    from: PathBuf,
    /// A node's new or empty data directory. Repeat the flag for each node on this host.
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    data_dir: Vec<PathBuf>,
    /// Only verify the backup's checksums, without restoring it.
    #[arg(long, conflicts_with = "data_dir")]
    check: bool,
}

/// A backup that is being copied.
struct Staging {
    directories: Vec<PathBuf>,
    sums: BTreeMap<usize, Sum>,
    manifest: Option<Manifest>,
    progress: Progress,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), OperatorError> {
    if let Some(used) = args.data_dir.iter().find(|directory| !files::is_empty(directory)) {
        return Err(OperatorError::file(used)(io::Error::other(
            "the directory is not empty: a backup can only be restored into a new or empty directory",
        )));
    }
    let directories = args.data_dir.iter().map(|directory| archive::staged(directory)).collect();
    let mut staging = Staging { directories, sums: BTreeMap::new(), manifest: None, progress: Progress::new() };
    let staged = staging.read(&args.from).and_then(|()| staging.finish());
    staging.progress.clear();
    let manifest =
        staged.inspect_err(|_| staging.directories.iter().for_each(|staged| drop(fs::remove_dir_all(staged))))?;
    let next =
        if args.check { "" } else { "; restore the same backup on the remaining new nodes, then start all nodes" };
    Ok(say(&format!(
        "{} groups, {} bytes, checksums verified{next}\n",
        manifest.groups.len(),
        thousands(manifest.bytes())
    ))?)
}

impl Staging {
    fn read(&mut self, from: &Path) -> Result<(), OperatorError> {
        let failed = OperatorError::file(from);
        self.directories.iter().try_for_each(|path| make_durably(path).map_err(OperatorError::file(path)))?;
        self.progress.phase("reading groups", from.read_dir().map_or(0, Iterator::count) as u64);
        if from == Path::new("-") {
            return self.read_tar(io::stdin().lock());
        }
        if !from.is_dir() {
            return self.read_tar(File::open(from).map_err(failed)?);
        }
        for entry in from.read_dir().map_err(&failed)? {
            let path = entry.map_err(&failed)?.path();
            if path.is_file() {
                self.take(&path, &mut File::open(&path).map_err(OperatorError::file(&path))?)?;
            }
        }
        Ok(())
    }

    fn read_tar(&mut self, from: impl Read) -> Result<(), OperatorError> {
        let damaged = |_| OperatorError::Damaged("the tar archive (unpack it first if it is compressed)".to_owned());
        for entry in tar::Archive::new(from).entries().map_err(damaged)? {
            let mut entry = entry.map_err(damaged)?;
            let path = entry.path().map_err(damaged)?.into_owned();
            self.take(&path, &mut entry)?;
        }
        Ok(())
    }

    /// Files that are no part of a backup are passed over.
    fn take(&mut self, path: &Path, content: &mut dyn Read) -> Result<(), OperatorError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == MANIFEST {
            let damaged = |error| OperatorError::Damaged(format!("{MANIFEST} ({error})"));
            self.manifest = Some(Manifest::read(&mut *content).map_err(damaged)?);
        }
        let Some(place) = archive::place_of(&name) else { return Ok(()) };
        let create = |directory: &PathBuf| File::create(directory.join(archive::file_name(place)));
        let mut copies = self.directories.iter().map(create).collect::<io::Result<Vec<_>>>()?;
        self.sums.insert(place, archive::copy(content, &mut copies)?);
        self.progress.draw(Instant::now(), self.sums.len() as u64, self.sums.len().to_string());
        Ok(copies.iter().try_for_each(File::sync_all)?)
    }

    fn finish(&mut self) -> Result<Manifest, OperatorError> {
        let manifest = self.manifest.take().ok_or_else(|| OperatorError::Damaged(MANIFEST.to_owned()))?;
        let places = (0..manifest.groups.len()).chain(self.sums.keys().copied());
        if let Some(place) = { places }.find(|place| self.sums.get(place) != manifest.groups.get(*place)) {
            return Err(OperatorError::Damaged(archive::file_name(place)));
        }
        self.directories.iter().try_for_each(|path| manifest.write(path).map_err(OperatorError::file(path)))?;
        Ok(manifest)
    }
}
