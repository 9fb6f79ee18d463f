//! A core that loses the CPU while its executor starts must still serve clients.

use crate::program::raftyard;
use crate::serve::harness::{compile_preload_library, send_to};
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_addresses, skip_without_io_uring, wait_until};

#[test]
fn a_core_that_is_descheduled_while_its_executor_starts_serves_clients() {
    if skip_without_io_uring() {
        return;
    }

    let mut nodes = ProcessCluster::new();
    let library = nodes.dir().join("delay_submission.so");
    compile_preload_library("delay_submission.c", &[], &library);
    for submission in 1..=6 {
        let ports = free_addresses(3);
        let mut command = raftyard(nodes.dir(), "serve");
        command.arg(format!("--address={}@{}", ports[0], ports[1].port()));
        command.arg(format!("--core-port={}", ports[2].port())).arg(format!("--data-dir=data-{submission}"));
        command.args(["--cores=1", "--groups=1", "--admin=off", "--segment-bytes=1048576"]);
        command.env("RAFTYARD_LOG", "error").env("LD_PRELOAD", &library).env("DESCHEDULE_AT", submission.to_string());
        nodes.spawn(0, command);
        wait_until("a write succeeds", || send_to(ports[2], "SET a 1\r\n") == "+OK\r\n");
        nodes.kill(0);
    }
}
