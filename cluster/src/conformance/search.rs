//! Runs the sequences of a check under a watchdog, and shrinks the first sequence that fails.

use super::Fixture;
use super::concurrency::storage_thread;
use super::instance::{Kind, Storage};
use super::outcome::{Checked, Failure, Report, Rule, Violation, require};
use super::ranges::unit_start;
use super::reference::Reference;
use super::run::{Context, Event, Feature, Run};
use super::steps::{self, Step};
use super::workload::{Profile, Random, Workload, default_key};
use raftyard_node::service::block_until;
use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;
use std::{fs, io, process};

/// Maximum number of sequences that the kit runs to shrink a failure. Each of them opens the storage again.
const SHRINK_ATTEMPTS_MAX: usize = 80;

/// The optional checks of all storage, and why they are skipped.
const OPTIONAL: &[(Feature, &str)] = &[
    (Feature::Restarts, "restarts, because the storage is in memory"),
    (Feature::PowerFailures, "power failures, which need durable storage and the fixture's hook"),
    (Feature::Snapshots, "snapshots, because the storage has declined all of them"),
    (Feature::Checksums, "checksums, because the storage has none"),
    (Feature::ConcurrentBatches, "concurrent batches, because the store does not accept them"),
];

const OPTIONAL_FOR_PARTITIONS: &[(Feature, &str)] = &[
    (Feature::ConcurrentReads, "concurrent reads, because the store does not accept them"),
    (Feature::Scans, "scans and clearing parts of a partition, because the store cannot scan"),
    (Feature::MiddleKey, "the balance of the middle key, because the data is too small or measure names no key"),
];

struct Search<'a> {
    fixture: &'a Fixture,
    seed: u64,
    steps: usize,
    covered: Vec<Feature>,
}

/// A sequence whose last step fails.
struct Counterexample {
    steps: Vec<Step>,
    violation: Violation,
}

pub(super) fn check(fixture: &Fixture, seed: u64) -> Result<Report, Violation> {
    let mut search = Search { fixture, seed, steps: 0, covered: Vec::new() };
    let workloads = search.supervise(move |context| generate_workloads(context, seed))?;
    let specific = if workloads[0].kind == Kind::Partitions { OPTIONAL_FOR_PARTITIONS } else { &[] };

    for workload in workloads {
        search.check_workload(&Arc::new(workload))?;
    }

    let skipped = OPTIONAL.iter().chain(specific).filter(|(feature, _)| !search.covered.contains(feature));
    Ok(Report { seed, steps: search.steps, skipped: skipped.map(|(_, text)| (*text).to_owned()).collect() })
}

fn generate_workloads(context: &Context, seed: u64) -> Checked<Vec<Workload>> {
    context.announce(0, Rule::Fixture, "open an empty directory");
    let storage = context.create(0)?;

    if let Storage::Partitions(store) = &storage {
        let keys: Vec<_> = (0..20).flat_map(|number| [default_key(number), (context.fixture.key)(number)]).collect();

        context.announce(0, Rule::Units, "call unit_length with keys and their prefixes");
        for key in keys {
            (0..=key.len()).try_for_each(|length| unit_start(&**store, &key.slice(..length)).map(drop))?;
        }
    }

    context.announce(0, Rule::Fixture, "generate keys, commands and queries");
    let mut random = Random(seed);
    let profiles = [Profile::Small, Profile::Malformed, Profile::Large];
    profiles.into_iter().map(|profile| Workload::new(&context.fixture, &storage, profile, &mut random)).collect()
}

impl Search<'_> {
    fn check_workload(&mut self, workload: &Arc<Workload>) -> Result<(), Violation> {
        let new_reference = || Arc::new(Reference::new(workload));
        let reference = new_reference();

        if let Some(found) = self.attempt(workload, Arc::clone(&reference), steps::reference_sequence(workload)) {
            // The large workload has only a few steps, which are slow to repeat.
            if workload.profile == Profile::Large {
                return Err(found.violation);
            }
            return Err(shrink(found, &mut |steps| self.attempt(workload, new_reference(), steps)));
        }

        if workload.profile == Profile::Small {
            let steps = vec!["A: write every command in its own batch, and read all keys".to_owned()];
            self.check_reference(&reference).map_err(|failure| self.violation(failure, steps))?;
        }

        for sequence in steps::sequences(workload, &mut Random(!self.seed)) {
            let mut attempt = |steps| self.attempt(workload, Arc::clone(&reference), steps);
            if let Some(found) = attempt(sequence) {
                return Err(shrink(found, &mut attempt));
            }
        }
        Ok(())
    }

    /// Rejects results that never change, because any instance would agree with them.
    fn check_reference(&mut self, reference: &Reference) -> Checked {
        let changed: Vec<_> = reference.views().filter(|(view, empty)| view.responses != empty.responses).collect();
        require!(
            !changed.is_empty(),
            Rule::Fixture,
            "no query shows the effect of any command; supply commands, queries and keys that the storage accepts"
        );

        if changed.iter().any(|(view, _)| view.checksum.is_some()) {
            self.covered.push(Feature::Checksums);
            let differs = changed.iter().any(|(view, empty)| view.checksum != empty.checksum);
            require!(differs, Rule::PointInTime, "the checksum does not depend on the data");
        }

        if changed.iter().any(|(view, _)| view.pairs.is_some()) {
            self.covered.push(Feature::Scans);
            let differs = changed.iter().any(|(view, empty)| view.pairs != empty.pairs);
            require!(differs, Rule::Scans, "no scan shows the effect of any command");
        }
        Ok(())
    }

    fn attempt(
        &mut self,
        workload: &Arc<Workload>,
        reference: Arc<Reference>,
        mut steps: Vec<Step>,
    ) -> Option<Counterexample> {
        let workload = Arc::clone(workload);
        let sequence = steps.clone();
        let started = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&started);

        let result = self.supervise(move |context| {
            let mut run = Run::new(context, &workload, &reference);
            sequence.iter().try_for_each(|step| {
                counter.fetch_add(1, Ordering::Relaxed);
                run.execute(step)
            })
        });

        steps.truncate(started.load(Ordering::Relaxed));
        result.err().map(|violation| Counterexample { steps, violation })
    }

    /// Runs `work` on another thread and in a new directory. A panic or a hang is a violation too.
    fn supervise<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Context) -> Checked<T> + Send + 'static,
    ) -> Result<T, Violation> {
        let directory = create_directory(&self.fixture.directory).map_err(|error| {
            let problem = format!("cannot create a directory in {}: {error}", self.fixture.directory.display());
            self.violation(Failure { rule: None, problem }, Vec::new())
        })?;

        let (events, received) = flume::unbounded();
        let context = Context { fixture: self.fixture.clone(), directory: directory.clone(), events };
        let worker = storage_thread().spawn(move || work(&context)).expect("a thread can be started");
        let (rule, steps) = self.follow(&received);

        let result = if rule == Rule::ShortCalls {
            let problem = format!("a call has not returned within {:?}; it may wait for a lock", self.fixture.timeout);
            Err(Failure { rule: None, problem })
        } else {
            let result = worker.join().unwrap_or_else(|panic| Err(describe_panic(&*panic)));
            let _ = fs::remove_dir_all(directory);
            result
        };
        result.map_err(|failure| self.violation(failure.or_rule(rule), steps))
    }

    /// Collects the steps of a worker until it exits or hangs. Also returns the rule to which a failure is attributed.
    fn follow(&mut self, events: &flume::Receiver<Event>) -> (Rule, Vec<String>) {
        let mut last_rule = Rule::Fixture;
        let mut steps = Vec::new();

        loop {
            match block_until(&mut events.recv_async(), Instant::now().checked_add(self.fixture.timeout)) {
                Some(Ok(Event::Started(rule, text))) => {
                    self.steps += 1;
                    last_rule = rule;
                    steps.push(text);
                }
                Some(Ok(Event::Covered(feature))) => self.covered.push(feature),
                Some(Err(_)) => return (last_rule, steps),
                None => return (Rule::ShortCalls, steps),
            }
        }
    }

    fn violation(&self, Failure { rule, problem }: Failure, steps: Vec<String>) -> Violation {
        Violation { rule: rule.unwrap_or(Rule::Fixture), problem, steps, seed: self.seed }
    }
}

/// Removes and simplifies steps while the sequence still fails. The rule may change, because a shorter sequence uses
/// fewer features and so identifies the cause better.
fn shrink(mut best: Counterexample, attempt: &mut dyn FnMut(Vec<Step>) -> Option<Counterexample>) -> Violation {
    let mut attempts = 0;
    let mut improve = |best: &mut Counterexample, steps| {
        attempts += 1;
        // Each repetition of a hang would cost a timeout and a thread.
        let may_try = attempts <= SHRINK_ATTEMPTS_MAX && best.violation.rule != Rule::ShortCalls;
        may_try && attempt(steps).map(|found| *best = found).is_some()
    };

    let mut length = best.steps.len();
    while length > 1 {
        length = length.div_ceil(2);

        let mut start = 0;
        while start + length < best.steps.len() {
            let steps = [&best.steps[..start], &best.steps[start + length..]].concat();
            if !improve(&mut best, steps) {
                start += length;
            }
        }
    }

    let mut index = 0;
    while let Some(step) = best.steps.get(index) {
        let is_improved = step.simplifications().into_iter().any(|simpler| {
            let mut steps = best.steps.clone();
            steps[index] = simpler;
            improve(&mut best, steps)
        });
        index += usize::from(!is_improved);
    }
    best.violation
}

/// Creates a directory whose name this process has never used, because a fixture may keep state for each path.
fn create_directory(parent: &Path) -> io::Result<PathBuf> {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    fs::create_dir_all(parent)?;

    loop {
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let directory = parent.join(format!("raftyard-check-{}-{number}", process::id()));

        match fs::create_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => return result.map(|()| directory),
        }
    }
}

fn describe_panic(panic: &(dyn Any + Send)) -> Failure {
    let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    let problem = match panic.downcast_ref::<io::Error>() {
        // The C library unwinds with an error when a callback of the fixture fails.
        Some(error) => error.to_string(),
        None => format!("a call has panicked: {}", message.unwrap_or("no message")),
    };

    Failure { rule: None, problem }
}
