//! Runs the scenarios in `tests/scenarios`. Each scenario is a list of commands with their expected output.
//!
//! One or more command lines are followed by `----` and then by their output, up to an empty line. Lines that start with `#` are
//! comments. `RAFTYARD_REWRITE=1` regenerates the outputs; review the diff before you commit it.
//!
//! ```text
//! cluster 5 [voters=1,2,3] [learners=4] [name=value ...]
//!                              Create five replicas, all voters by default. A replica that is neither a voter nor a
//!                              learner is created later by `join`. The names are fields of `Settings`, or
//!                              write_bytes_max, writes_max, apply_bytes_max, `leases=yes`, `drift=` (in parts per
//!                              million), and `forgetful=2` (nodes that forget their promises when they restart).
//! log 2 terms=1,1,4 [term=5] [vote=1]      Set the initial contents of the disk of replica 2.
//! elect 1                      Let all promises expire, elect 1, and let all replicas learn the commit index.
//! elect 1 by 2 3               Elect 1 with the votes of 2 and 3 only, and leave its first appends in flight.
//! campaign 1 | deadline 1 | beat 1 | step_down 1 | unreachable 1 2 | reachable 1 2 | priority 1 5
//! postpone_election 1          Give 1 another election timeout if its deadline has expired.
//! propose 1 data ...
//! change 1 add=4 learner=5 rise=6 promote=5 demote=2 remove=3 [context=why]      Make all these changes in one step.
//! force 3 [learners=1,2]       Force a configuration in which 3 is the only voter.
//! join 4                       Create replica 4 with no configuration.
//! transfer 1 2                 Transfer the leadership from 1 to 2.
//! resign 1                     Make 1 step down and ask the voter with the longest log to take over.
//! read 1 name ...              Start reads by index at 1, in one turn. Each result is printed when it is known.
//! lease 1                      Try a lease read at 1.
//! compact 1 5 | snapshot_failed 1 2
//! evict 1 5                    Evict the entries of 1 up to index 5 from memory.
//! fetched 1 [count] | unread 1 Complete the oldest fetch of 1, with at most `count` entries, or fail it.
//! deliver 1->2 [count | Kind]  Deliver the oldest messages from 1 to 2 in one turn. `all` selects all of them, and a kind
//!                              selects the oldest message of that kind, as in `deliver 1->2 Append`.
//! drop 1->2 [count | Kind] | double 1->2 | postpone 1->2      Drop or duplicate the messages, or move them to the back.
//! hold 1->2 [count | Kind]     Hold the messages back until `release 1->2`.
//! cut 1 [2]                    Drop all messages in flight from and to 1, or only the messages between 1 and 2.
//! split 1 2                    Partition these replicas from the others until `heal`.
//! persist 1 [count]            Complete the oldest writes of 1.
//! settle                       Complete all messages, writes and fetches until the group is idle.
//! rest [rounds]                Send heartbeats and settle, three times by default.
//! crash 1 [kept]               Crash 1. Only its first `kept` writes in flight reach the disk.
//! restart 1 [applied] [paged=5]            Restart 1, and leave its entries up to index 5 on disk.
//! lose 1 after=3 | writes=2 | all          While 1 is down, lose its log's tail, its last log writes, or everything.
//! wait 150                     Advance the time and handle the expired deadlines.
//! clock 150                    Advance the time without handling deadlines.
//! status | network | logs | members        Print the replicas' states, the messages in flight, the logs, or the members.
//! ```
//! A command that is prefixed with `quiet` prints only role changes.

mod commands;
mod format;
mod runner;

use runner::Runner;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

#[test]
fn scenarios_produce_their_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&folder).unwrap().map(|f| f.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    let rewrite = std::env::var_os("RAFTYARD_REWRITE").is_some();
    assert!(rewrite || files.len() >= 60, "only {} scenarios in {}", files.len(), folder.display());
    let mut wrong = Vec::new();
    for file in files {
        let written = std::fs::read_to_string(&file).unwrap();
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        // A violated invariant panics. Catch the panic, so that the remaining scenarios still run.
        match std::panic::catch_unwind(|| play(&written)) {
            Err(_) => wrong.push(format!("{name}: a promise was broken, or a replica panicked; see above")),
            Ok(Err(error)) => wrong.push(format!("{name}, {error}")),
            Ok(Ok(happened)) if rewrite => std::fs::write(&file, happened).unwrap(),
            Ok(Ok(happened)) if happened != written => wrong.push(difference(&name, &written, &happened)),
            Ok(Ok(_)) => {}
        }
    }
    assert!(wrong.is_empty(), "{} scenarios end otherwise\n{}", wrong.len(), wrong.join("\n"));
}

/// Each of these bugs must change the output of its scenario. This test must run alone in its process; see
/// `scripts/simulator/bugs.sh`.
#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_are_found_by_scenarios() {
    use raftyard_raft::planted::{Bug, plant};
    let scenarios = [
        (Bug::OldTermCounts, "123_a_vote_of_an_earlier_term.txt"),
        (Bug::LeaseInTransfer, "715_a_transfer_ends_the_lease.txt"),
    ];
    for (bug, name) in scenarios {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios").join(name);
        let written = std::fs::read_to_string(file).unwrap();
        let as_written = || std::panic::catch_unwind(|| play(&written)).is_ok_and(|end| end.as_ref() == Ok(&written));
        assert!(as_written(), "{name} ends otherwise also without a bug");
        plant(Some(bug));
        let found = !as_written();
        plant(None);
        println!("{bug:?} {}", if found { "is found" } else { "is not found" });
        assert!(found, "{bug:?} is not found");
    }
}

fn difference(name: &str, written: &str, happened: &str) -> String {
    let same = written.lines().zip(happened.lines()).take_while(|(a, b)| a == b).count();
    let at = |text: &str| text.lines().skip(same.saturating_sub(3)).take(12).collect::<Vec<_>>().join("\n    ");
    format!("{name}, line {}: expected\n    {}\nbut it was\n    {}", same + 1, at(written), at(happened))
}

/// Runs a scenario, and returns its text with the actual output in place of the expected output.
fn play(text: &str) -> Result<String, String> {
    let mut runner = Runner::default();
    let mut happened = String::new();
    let mut lines = text.lines().enumerate().peekable();
    let mut output = Vec::new();
    while let Some((at, line)) = lines.next() {
        happened.push_str(line);
        happened.push('\n');
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        if line != "----" {
            output.extend(runner.run(line).map_err(|error| format!("line {}: `{line}`: {error}", at + 1))?);
            continue;
        }
        while lines.peek().is_some_and(|(_, l)| !l.is_empty()) {
            lines.next();
        }
        for line in output.drain(..) {
            let _ = writeln!(happened, "{line}");
        }
    }
    if output.is_empty() { Ok(happened) } else { Err("the last command has no ---- below it".to_owned()) }
}
