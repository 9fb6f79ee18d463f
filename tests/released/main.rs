//! Opens the directories and backups that the releases wrote. README.md describes the archives.
//!
//! The stored catalogs name fixed ports, so these tests have their own program, which runs while no other test does.
//! It belongs to the package in `tools/cli`, because it also runs the `raftyard` binary.
#![cfg(feature = "serve")]
#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod cluster;
mod lsm;
mod own_store;
mod server;

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use tempfile::TempDir;

/// The first port of the block that has the ports of the stored catalogs. While it is in use, `free_addresses` returns
/// no port of that block.
const RESERVED_PORT: u16 = 12_900;

/// Returns a directory on a disk with the contents of an archive.
fn unpack(name: &str) -> TempDir {
    static RESERVATION: OnceLock<Option<TcpListener>> = OnceLock::new();
    RESERVATION.get_or_init(|| TcpListener::bind(("127.0.0.1", RESERVED_PORT)).ok());

    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/released/data/{name}.tar.xz"));

    let status = Command::new("tar").arg("-xof").arg(archive).current_dir(&directory).status();
    assert!(status.unwrap().success(), "tar needs xz");
    directory
}
