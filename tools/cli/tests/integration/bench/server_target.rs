//! `--target` against a real `raftyard serve`.

use super::{error_line, report_of, run};
use crate::program::raftyard;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_port_ranges, wait_until};

#[test]
fn target_with_a_password_tls_and_per_core_ports_is_measured() {
    let mut server = ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR"));
    let dir = server.dir().to_owned();
    assert!(raftyard(&dir, "certs --nodes 1").output().expect("the program starts").status.success());
    std::fs::write(dir.join("password"), "sesame\n").expect("written");
    let ports = free_port_ranges(3, 2);
    let (clients, peers, cores) = (ports[0], ports[1].port(), ports[2].port());
    let serve = format!(
        "serve --node 1 --peers 1={clients}@{peers} --groups 8 --cores 2 --core-port {cores} --admin off --durability none \
         --segment-bytes 1048576 --request-bytes-max 200000 --password-file password --tls-dir certs/node-1 --tls-clients true"
    );
    server.spawn(0, raftyard(&dir, &serve));
    let flags = format!("--target {clients} --tls-ca certs --password-file password --concurrency 4");
    let probe = format!("{flags} --duration 400ms --warmup 0s");
    wait_until("a run against the server succeeds", || {
        let output = run(&dir, &probe.split(' ').collect::<Vec<_>>());
        assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
        output.status.success()
    });
    // Use values that span many TLS records.
    let report = report_of(&dir, &format!("{flags} --reads 50 --value-bytes-max 100000 --no-pause"));
    let config = &report["config"];
    assert!(config["nodes"] == 1 && config["tls"] == true && config["durability"] == "none", "{config}");
    assert!(report["unknown"] == 0 && !report.to_string().contains("sesame"));
    assert!(error_line(&format!("--target {clients}"), 1).contains("--tls-ca"));
}
