//! `raftyard backup`: reads each group from its leader.

use super::download::Download;
use super::target::{Target, TargetArgs};
use super::{OperatorError, salvage};
use crate::archive::{self, BackupManifest, FileChecksum, MANIFEST, Origin};
use crate::files;
use crate::membership::protocol::{Report, Request};
use raftyard_node::files::{create_private_dir, private_file};
use raftyard_terminal::progress::Progress;
use raftyard_terminal::value::thousands;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Instant, UNIX_EPOCH};

/// The files hold all keys, so only their owner may read them when the archive is unpacked.
const MODE: u32 = 0o600;

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// A new or empty directory for the backup. Use `-` to write a tar archive to standard output.
    #[arg(value_name = "DIR")]
    to: PathBuf,
    /// Take the backup from a stopped node's data directory, instead of from a running cluster. Use this if the groups
    /// have lost their majority. Repeat the flag for each surviving node. The destination DIR needs enough free space
    /// for a temporary copy of the data directory.
    #[arg(long, value_name = "DATA_DIR", conflicts_with = "target")]
    data_dir: Vec<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &BackupArgs) -> Result<(), OperatorError> {
    let directory = Some(args.to.as_path()).filter(|to| *to != Path::new("-"));
    if let Some(used) = directory.filter(|directory| !files::is_empty(directory)) {
        let error = io::Error::other("the directory is not empty: use a new directory for each backup");
        return Err(OperatorError::file(used)(error));
    }
    if !args.data_dir.is_empty() {
        let usage = || {
            OperatorError::Usage(
                "with --data-dir, the backup cannot be written to standard output: specify a directory".into(),
            )
        };
        return from_survivors(&args.data_dir, directory.ok_or_else(usage)?);
    }
    let target = &mut Target::new(&args.target)?;
    // This selects a node that is serving.
    target.status()?;
    let (cluster_id, uid) = target.ask::<Report>(&Request::Report { from: None, known: None })?.cluster();
    let origin = Origin::now(cluster_id, uid);
    summarize(&match directory {
        Some(directory) => to_directory(target, origin, directory)?,
        None => to_stdout(target, origin)?,
    })
}

fn summarize(manifest: &BackupManifest) -> Result<(), OperatorError> {
    Ok(writeln!(io::stderr(), "{} groups, {} bytes", manifest.groups.len(), thousands(manifest.bytes()))?)
}

fn from_survivors(data_dirs: &[PathBuf], directory: &Path) -> Result<(), OperatorError> {
    let manifest = salvage::run(data_dirs, directory)?;
    manifest.write(directory).map_err(OperatorError::file(directory))?;
    summarize(&manifest)?;
    salvage::describe_gaps(&manifest).map_or(Ok(()), |gaps| Err(OperatorError::Unsettled(gaps)))
}

fn to_directory(target: &mut Target, origin: Origin, directory: &Path) -> Result<BackupManifest, OperatorError> {
    let failed = OperatorError::file(directory);
    create_private_dir(directory, |_| false).map_err(&failed)?;
    let sums = each_group(target, |name, bytes| {
        let mut file = private_file().create_new(true).open(directory.join(name)).map_err(&failed)?;
        file.write_all(bytes).and_then(|()| file.sync_all()).map_err(&failed)
    })?;
    let manifest = BackupManifest::new(sums, origin);
    manifest.write(directory).map_err(&failed)?;
    Ok(manifest)
}

fn to_stdout(target: &mut Target, origin: Origin) -> Result<BackupManifest, OperatorError> {
    if io::stdout().is_terminal() {
        return Err(OperatorError::Usage(
            "standard output is a terminal: redirect it, or specify a directory".to_owned(),
        ));
    }
    let mut tar = tar::Builder::new(BufWriter::new(io::stdout().lock()));
    let mut append = |name: &str, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(MODE);
        header.set_mtime(UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()));
        Ok(tar.append_data(&mut header, name, bytes)?)
    };
    let manifest = BackupManifest::new(each_group(target, &mut append)?, origin);
    append(MANIFEST, &manifest.json())?;
    tar.into_inner()?.flush()?;
    Ok(manifest)
}

/// A group is buffered in memory until it is complete, because a failed attempt cannot be removed from a pipe.
fn each_group(
    target: &mut Target,
    mut write: impl FnMut(&str, &[u8]) -> Result<(), OperatorError>,
) -> Result<Vec<FileChecksum>, OperatorError> {
    let mut download = Download::new(target)?;
    let (mut progress, mut sums, groups) = (Progress::new(), Vec::new(), download.slots.groups());
    progress.phase("copying groups", groups.into());
    for group_index in 0..usize::from(groups) {
        let bytes = download.file(group_index)?;
        write(&archive::file_name(group_index), &bytes)?;
        sums.push(archive::copy(&mut &bytes[..], &mut [io::sink()])?);
        progress.draw(Instant::now(), sums.len() as u64, format!("{} of {groups}", sums.len()));
    }
    progress.clear();
    Ok(sums)
}
