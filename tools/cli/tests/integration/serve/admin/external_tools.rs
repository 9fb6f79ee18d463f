//! Checks the metrics and the example files with the tools of Prometheus and systemd. `scripts/ci.sh` runs these tests,
//! which are ignored by default.

use crate::program::PROGRAM;
use crate::serve::harness::http::{get, status};
use crate::serve::harness::{SingleNode, run};
use raftyard_testkit::wait_until;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;

/// Asserts that a command succeeds, and returns its standard error.
fn check(command: &mut Command) -> String {
    let output = command.output().expect("the tool is installed");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stderr
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics_of_a_node() {
    // Some metrics exist only with certificates.
    let mut node = SingleNode::new();
    assert_eq!(run(&["certs", "--nodes=1", "--dir", &node.dir().join("certs").to_string_lossy()]).0, Some(0));
    node.spawn(node.command(&node.with_admin("groups = 2\ncores = 2\ntls_dir = 'certs/node-1'")));
    node.wait_for_log("INFO ready");
    wait_until("the cores have reported their status", || status(node.admin)["cores"][1].is_object());
    check_metrics(node.admin, "raftyard_certificate_expiry_timestamp_seconds{");
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics_about_peers() {
    let (mut cluster, admins) = super::cluster();
    cluster.start_all();
    check_metrics(admins[0], "raftyard_peer_up{");
}

/// Waits until the metrics contain `series`, and checks them.
fn check_metrics(admin: SocketAddr, series: &str) {
    let mut metrics = String::new();
    wait_until(series, || {
        metrics = get(admin, "/metrics").1;
        metrics.contains(series)
    });
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, metrics).expect("written");
    check(Command::new("promtool").args(["check", "metrics"]).stdin(File::open(&file).expect("the path exists")));
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_example_configuration_and_alerts() {
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/monitoring");
    for arguments in [
        "check config prometheus.yml",
        "check rules alerts.yml cluster-alerts.yml",
        "test rules alerts.test.yml cluster-alerts.test.yml",
    ] {
        check(Command::new("promtool").args(arguments.split(' ')).current_dir(examples));
    }
}

#[test]
#[ignore = "needs systemd-analyze"]
fn systemd_analyze_accepts_the_example_unit() {
    const UNIT: &str = include_str!("../../../../../../examples/deploy/raftyard.service");
    let dir = tempfile::tempdir().expect("a directory");
    let unit = dir.path().join("raftyard.service");
    // The tool requires that the program exists.
    fs::write(&unit, UNIT.replace("/usr/local/bin/raftyard", PROGRAM)).expect("written");
    // An unknown setting causes only a warning. Warnings about the host's own units do not matter.
    let warnings = check(Command::new("systemd-analyze").arg("verify").arg(&unit));
    assert!(!warnings.contains("raftyard.service"), "{warnings}");
}
