//! `--target` against a real `raftyard serve`.

use crate::ports::free_runs;
use crate::{refusal, report_of, run, scratch};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn target_with_a_password_tls_and_per_core_ports_is_measured() {
    let scratch = scratch();
    let raftyard = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
        command.current_dir(&scratch).args(line.split(' ')).stdout(Stdio::null()).spawn().expect("the program starts")
    };
    assert!(raftyard("certs --nodes 1").wait().expect("it ends").success());
    std::fs::write(scratch.path().join("password"), "sesame\n").expect("written");
    let ports = free_runs(3, 2).expect("free ports");
    let (clients, peers, cores) = (ports[0], ports[1].port(), ports[2].port());
    let _server = Server(raftyard(&format!(
        "serve --node 1 --peers 1={clients}@{peers} --groups 8 --cores 2 --core-port {cores} --admin off --durability none \
         --segment-bytes 1048576 --request-bytes-max 200000 --password-file password --tls-dir certs/node-1 --tls-clients true"
    )));
    let flags = format!("--target {clients} --tls-ca certs --password-file password --concurrency 4");
    let (probe, began) = (format!("{flags} --duration 400ms --warmup 0s"), Instant::now());
    while let output = run(scratch.path(), &probe.split(' ').collect::<Vec<_>>())
        && !output.status.success()
    {
        assert!(output.status.code() == Some(1) && began.elapsed() < Duration::from_secs(30), "{output:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
    // Use values that span many TLS records.
    let report = report_of(scratch.path(), &format!("{flags} --reads 50 --value-bytes-max 100000 --no-pause"));
    let config = &report["config"];
    assert!(config["nodes"] == 1 && config["tls"] == true && config["durability"] == "none", "{config}");
    assert!(report["unknown"] == 0 && !report.to_string().contains("sesame"));
    assert!(refusal(&format!("--target {clients}"), 1).contains("--tls-ca"));
}
