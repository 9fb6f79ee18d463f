//! A core that loses the CPU while its executor starts must still serve clients.

use crate::cluster::{ask, eventually, free_ports, raftyard};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn a_core_that_is_descheduled_while_its_executor_starts_serves_clients() {
    let home = tempfile::tempdir().expect("a directory");
    let library = home.path().join("descheduled.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/serve/descheduled.c");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
    assert!(compiled.expect("a C compiler").success());
    for submission in 1..=6 {
        let ports = free_ports(3);
        let mut command = raftyard(&home);
        command.arg(format!("--address={}@{}", ports[0], ports[1].port()));
        command.arg(format!("--core-port={}", ports[2].port())).arg(format!("--data-dir=data-{submission}"));
        command.args(["--cores=1", "--groups=1", "--admin=off", "--segment-bytes=1048576"]);
        command.env("RAFTYARD_LOG", "error").env("LD_PRELOAD", &library).env("DESCHEDULE_AT", submission.to_string());
        let _server = Server(command.stdout(Stdio::null()).spawn().expect("the server starts"));
        eventually("a write succeeds", || {
            TcpStream::connect(ports[2]).is_ok_and(|stream| ask(stream, b"SET a 1\r\n") == "+OK\r\n")
        });
    }
}
