//! A thin layer over [`ProcessCluster`](raftyard_testkit::processes::ProcessCluster) that runs `raftyard serve`, and the
//! clients that the tests use.

mod cluster;
mod connection;
pub(super) mod http;
mod single_node;

pub(super) use cluster::Cluster;
pub(super) use connection::{Connection, cluster_client, exchange, send_to};
pub(super) use single_node::{PASSWORD, SingleNode};

use crate::program::{PROGRAM, capture};
use std::path::Path;
use std::process::Command;

/// Makes `raftyard cluster` accept a busy or nearly full host, and nodes that a test has killed repeatedly.
pub(super) const IGNORE_HOST: &str = "--ignore=disk_slow,disk_filling,restarting,frequent_elections";

/// Runs `raftyard` to completion. Returns its exit code, standard output and standard error.
pub(super) fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    capture(Command::new(PROGRAM).args(arguments).args(arguments.starts_with(&["cluster"]).then_some(IGNORE_HOST)))
}

/// Compiles a C file in the folder of the server's tests into a library for `LD_PRELOAD`.
pub(super) fn compile_preload_library(source: &str, flags: &[&str], library: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/serve").join(source);
    let status = Command::new("cc").args(["-shared", "-fPIC"]).args(flags).arg(source).arg("-o").arg(library).status();
    assert!(status.expect("a C compiler is installed").success());
}
