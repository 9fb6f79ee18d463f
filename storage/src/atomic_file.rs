//! Files of one block that are replaced atomically. After a crash, the file has either its old or its new contents.

use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, Directory, Disk, FileId, FileName, FilePath, IoError, IoOp, IoOutput, WriteMode};

const ENOENT: i32 = 2;

/// A failed operation on a file.
pub(crate) struct FileError {
    pub(crate) file: FilePath,
    pub(crate) error: IoError,
}

/// Returns a file's first block and its length, or `None` if the file does not exist. This call blocks.
pub(crate) fn read(disk: &mut dyn Disk, name: FileName) -> Result<Option<(AlignedBuf, u64)>, FileError> {
    let path = path(name);
    let (file, len) = match disk.execute(IoOp::Open(path)) {
        Ok(output) => opened(output),
        Err(error) if error.errno == ENOENT => return Ok(None),
        Err(error) => return Err(FileError { file: path, error }),
    };
    let buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    let output = execute(disk, path, IoOp::Read { file, offset: 0, buffer })?;
    execute(disk, path, IoOp::Close(file))?;
    let IoOutput::Buffer(block) = output else { panic!("a read must return its buffer") };
    Ok(Some((block, len)))
}

/// Lists the files of the root directory. This call blocks.
pub(crate) fn list(disk: &mut dyn Disk, name: FileName) -> Result<Vec<(FileName, u64)>, FileError> {
    match execute(disk, path(name), IoOp::List(Directory::Root))? {
        IoOutput::Names(names) => Ok(names),
        _ => panic!("a listing must return names"),
    }
}

/// Durably writes `block` to the file `new` and renames that file to `name`. `names` is the listing of the root
/// directory. This call blocks.
pub(crate) fn replace(
    disk: &mut dyn Disk,
    names: &[(FileName, u64)],
    new: FileName,
    name: FileName,
    block: AlignedBuf,
) -> Result<(), FileError> {
    let from = path(new);
    if names.iter().any(|(name, _)| *name == new) {
        // An interrupted startup left this file behind. Do not reuse it, because that process's write may still be in
        // flight.
        execute(disk, from, IoOp::Remove(from))?;
    }
    let (file, _) = opened(execute(disk, from, IoOp::Create(from))?);
    execute(disk, from, IoOp::Write { file, offset: 0, buffer: block, mode: WriteMode::Dsync })?;
    // The file's length must also be durable before the rename.
    execute(disk, from, IoOp::Sync(file))?;
    execute(disk, from, IoOp::Close(file))?;
    let to = path(name);
    execute(disk, from, IoOp::Rename { from, to })?;
    execute(disk, to, IoOp::SyncDirectory(Directory::Root)).map(drop)
}

/// Durably overwrites a file in place, for use when the disk has no space for a new file. After a crash, the block is
/// old, new or corrupt. This call blocks.
pub(crate) fn overwrite(disk: &mut dyn Disk, name: FileName, block: AlignedBuf) -> Result<(), FileError> {
    let path = path(name);
    let (file, _) = opened(execute(disk, path, IoOp::Open(path))?);
    let written = execute(disk, path, IoOp::Write { file, offset: 0, buffer: block, mode: WriteMode::Dsync });
    execute(disk, path, IoOp::Close(file))?;
    written.map(drop)
}

pub(crate) const fn path(name: FileName) -> FilePath {
    FilePath { directory: Directory::Root, name }
}

fn opened(output: IoOutput) -> (FileId, u64) {
    match output {
        IoOutput::File { file, len } => (file, len),
        _ => panic!("an open must return a file"),
    }
}

pub(crate) fn execute(disk: &mut dyn Disk, file: FilePath, op: IoOp) -> Result<IoOutput, FileError> {
    disk.execute(op).map_err(|error| FileError { file, error })
}
