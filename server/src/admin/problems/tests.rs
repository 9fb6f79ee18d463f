//! Checks that the problems, the example alerts, the runbooks and the manual agree.

use super::super::status::{CertificateRow, CoreRow, Groups, NodeRow, Space};
use super::super::trends::{ELECTIONS_PER_GROUP_MAX, FAILED_SHARE_MAX, TRENDS, WRITE_MICROS_MAX};
use super::*;
use crate::memory::Summary;
use crate::problem::RUNBOOKS;
use std::collections::BTreeSet;

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).expect(path)
}

fn alerts() -> Vec<String> {
    read("examples/monitoring/alerts.yml").split("- alert: ").skip(1).map(str::to_owned).collect()
}

fn field<'a>(alert: &'a str, name: &str) -> &'a str {
    let value = alert.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));
    value.unwrap_or_else(|| panic!("{name} is missing in {alert}"))
}

fn kinds_of_nodes() -> BTreeSet<&'static str> {
    KINDS.iter().map(|kind| kind.name).collect()
}

#[test]
fn every_alert_has_a_problem_with_the_same_runbook_and_every_problem_has_an_alert() {
    let alerts = alerts();
    assert_eq!(BTreeSet::from_iter(alerts.iter().map(|alert| field(alert, "problem"))), kinds_of_nodes());
    for alert in &alerts {
        let kind = field(alert, "problem");
        assert_eq!(field(alert, "runbook"), Problem::new(kind, None, String::new()).runbook, "{alert}");
        assert!(alert.split("raftyard_problems{kind=\"").skip(1).all(|rest| rest.starts_with(kind)), "{alert}");
    }
}

#[test]
fn alerts_on_other_metrics_have_the_limits_of_their_problems() {
    let alerts = alerts();
    let alert_of = |kind| alerts.iter().find(|alert| field(alert, "problem") == kind).expect("an alert");
    for (kind, limit) in [
        ("disk_filling", format!("< {DISK_FREE_MIN}\n")),
        ("memory_filling", format!("> {MEMORY_USED_MAX}\n")),
        ("requests_failing", format!("> {FAILED_SHARE_MAX}\n")),
        ("frequent_elections", format!("> {ELECTIONS_PER_GROUP_MAX}\n")),
        ("disk_slow", format!("> {}\n", WRITE_MICROS_MAX as f64 / 1e6)),
    ] {
        assert!(alert_of(kind).contains(&limit), "{kind}");
    }
    for trend in &TRENDS {
        let (alert, (window, duration)) = (alert_of(trend.kind), trend.rules[0]);
        assert!(alert.contains(&format!("[{}m]", window / 60)), "{alert}");
        assert_eq!(field(alert, "for"), format!("{}m", duration / 60));
    }
}

#[test]
fn every_problem_is_in_its_runbook_and_in_the_manual() {
    for (kind, page) in RUNBOOKS {
        assert!(read(&format!("docs/server/runbooks/{page}.md")).contains(&format!("`{kind}`")), "{page} lacks {kind}");
        assert!(read("docs/server/monitoring.md").contains(&format!("[`{kind}`](runbooks/{page}.md)")), "{kind}");
        assert!(read("docs/server/runbooks/README.md").contains(&format!("({page}.md)")), "{page}");
    }
}

#[test]
fn a_node_can_find_every_kind_of_problem() {
    let mostly_reserved = Some(Space { size_bytes: 100, available_bytes: 14, used_bytes: 14 });
    let healthy = Status { phase: Phase::Serving, ready: true, filesystem: mostly_reserved, ..Status::default() };
    assert_eq!(find(&healthy, Duration::ZERO), []);
    let log_failure = Some(String::new());
    let status = Status {
        waiting_for: Some(String::new()),
        ready: false,
        nodes: vec![NodeRow::default(), NodeRow { up: true, replicas_lagging: 1, ..NodeRow::default() }],
        groups: Groups { leaderless: 1, failed: 1, ..Groups::default() },
        groups_without_majority: 1,
        groups_under_replicated: 1,
        resharding: Some(Resharding { stalled_seconds: STEP_SECONDS_MAX, ..Resharding::default() }),
        cores: vec![CoreRow { apply_stalled: 1, disk_slow: true, disk_full: true, log_failure, ..CoreRow::default() }],
        filesystem: Some(Space { size_bytes: 100, available_bytes: 14, used_bytes: 86 }),
        memory: Some(Summary { used_bytes: 86, limit_bytes: 100, full: true, ..Summary::default() }),
        certificates: vec![CertificateRow { expiring: true, ..CertificateRow::default() }],
        beacon_trouble: Some(String::new()),
        recent_crashes: CRASHES_MAX,
        ..healthy
    };
    let found = find(&status, 2 * ANSWER_MAX);
    let found = found.iter().map(|problem| problem.kind.as_str()).chain(TRENDS.iter().map(|trend| trend.kind));
    assert_eq!(BTreeSet::from_iter(found), kinds_of_nodes());
}
