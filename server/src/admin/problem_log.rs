//! Logs a problem when it starts, once per minute while it lasts, and when it is resolved. A flapping problem is logged
//! less often, but its final state is always logged eventually.

use super::problems::{KINDS, ProblemKind};
use super::status::{Phase, Status, printable};
use super::tables::duration;
use crate::problem::Problem;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::serve::admin::journal";

const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum time from a warning to the next line about the same problem.
const PAUSE_MIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct ProblemLog {
    open: Vec<Entry>,
    was_ready: bool,
}

struct Entry {
    kind: &'static ProblemKind,
    subject: Option<u64>,
    started_at: Instant,
    seen: Instant,
    /// The last warning.
    logged: Option<(Instant, String)>,
}

struct Line {
    problem: &'static str,
    subject: Option<u64>,
    resolved: bool,
    text: String,
}

impl ProblemLog {
    pub(super) fn update(&mut self, status: &Status, now: Instant) {
        for Line { problem, subject, resolved, text } in self.lines(status, now) {
            if resolved {
                tracing::info!(target: LOG_TARGET, resolved = problem, subject, "{text}");
            } else {
                let Problem { runbook, message, .. } = Problem::new(problem, subject, text);
                tracing::warn!(target: LOG_TARGET, problem, subject, runbook, "{message}");
            }
        }
        if status.ready && !std::mem::replace(&mut self.was_ready, true) {
            tracing::info!(
                target: LOG_TARGET,
                node = status.node, nodes = status.nodes.len(), cores = status.cores.len(), "ready"
            );
        }
    }

    fn lines(&mut self, status: &Status, now: Instant) -> Vec<Line> {
        let mut lines = Vec::new();
        for problem in &status.problems {
            let Some(kind) = KINDS.iter().find(|kind| kind.name == problem.kind) else { continue };
            let known =
                self.open.iter().position(|entry| (entry.kind.name, entry.subject) == (kind.name, problem.subject));
            let index = known.unwrap_or_else(|| {
                self.open.push(Entry { kind, subject: problem.subject, started_at: now, seen: now, logged: None });
                self.open.len() - 1
            });
            lines.extend(self.open[index].warn(&problem.message, now));
        }
        // Only a serving node can determine that a problem is resolved.
        let is_over = |entry: &mut Entry| {
            let may_log = |(at, _): &(Instant, String)| status.phase == Phase::Serving && now - *at >= PAUSE_MIN;
            entry.seen < now && entry.logged.as_ref().is_none_or(may_log)
        };
        for entry in self.open.extract_if(.., is_over).filter(|entry| entry.logged.is_some()) {
            let ended = (entry.kind.ended)(entry.subject.unwrap_or_default(), status);
            let lasted = duration((entry.seen - entry.started_at).as_secs() + 1);
            lines.push(entry.line(true, format!("{ended} (the problem lasted {lasted})")));
        }
        lines
    }
}

impl Entry {
    /// The problem still exists. Returns a warning if one is due.
    fn warn(&mut self, message: &str, now: Instant) -> Option<Line> {
        self.seen = now;
        let lasted = (now - self.started_at).as_secs();
        let text = match &self.logged {
            None if lasted >= self.kind.grace_seconds => message.to_owned(),
            Some((at, _)) if now - *at >= REMINDER_INTERVAL => format!("ongoing for {}: {message}", duration(lasted)),
            Some((at, before)) if now - *at >= PAUSE_MIN && !without_numbers(before).eq(without_numbers(message)) => {
                message.to_owned()
            }
            _ => return None,
        };
        self.logged = Some((now, message.to_owned()));
        Some(self.line(false, printable(&text)))
    }

    fn line(&self, resolved: bool, text: String) -> Line {
        Line { problem: self.kind.name, subject: self.subject, resolved, text }
    }
}

/// Returns a message without its numbers. A changed reason is worth logging, but a changed count is not.
fn without_numbers(message: &str) -> impl Iterator<Item = char> {
    message.chars().filter(|letter| letter.is_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::super::status::{CoreRow, NodeRow};
    use super::*;

    /// Returns the lines logged over 200 seconds. For each second, `change` modifies a healthy status.
    fn lines(change: impl Fn(u64, &mut Status)) -> Vec<String> {
        let (mut problem_log, start) = (ProblemLog::default(), Instant::now());
        let lines = (0..200).flat_map(|second| {
            let nodes = vec![NodeRow { node: 3, address: "c:1".to_owned(), up: true, ..NodeRow::default() }];
            let mut status = Status {
                phase: Phase::Serving,
                ready: true,
                nodes,
                cores: vec![CoreRow::default()],
                ..Status::default()
            };
            change(second, &mut status);
            status.problems = problems::find(&status, Duration::ZERO);
            problem_log.lines(&status, start + Duration::from_secs(second))
        });
        lines.map(|line| line.text).collect()
    }

    #[test]
    fn a_problem_is_logged_when_it_starts_every_minute_and_when_it_is_resolved() {
        let down = "node 3 is down or unreachable (c:1)";
        assert_eq!(
            lines(|second, status| status.nodes[0].up = second >= 100),
            [down, &format!("ongoing for 1m 2s: {down}"), "node 3 is back (the problem lasted 1m 40s)"]
        );
    }

    #[test]
    fn a_brief_election_is_not_logged() {
        assert!(lines(|second, status| status.groups.leaderless = u64::from(second % 10 < 3)).is_empty());
    }

    #[test]
    fn a_flapping_problem_is_logged_rarely_and_its_resolution_is_logged() {
        let lines = lines(|second, status| status.cores[0].disk_full = second < 60 && second % 2 == 0);
        assert_eq!(lines.len(), 20);
        assert!(lines[19].contains("has free space again"), "{lines:?}");
    }

    #[test]
    fn a_dead_node_is_never_reported_as_back() {
        let after = |then: fn(&mut Status)| {
            lines(|second, status| if second < 10 { status.nodes[0].up = false } else { then(status) })
        };
        assert_eq!(after(|status| status.nodes.clear())[1], "node 3 has left the cluster (the problem lasted 10s)");
        assert_eq!(after(|status| status.phase = Phase::Leaving).len(), 1);
    }
}
