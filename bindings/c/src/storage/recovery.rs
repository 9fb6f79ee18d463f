//! The command that rebuilds a cluster from the stores of its stopped nodes.

use super::demand;
use super::output::Output;
use super::partitions::ForeignPartitions;
use crate::codes::{Code, RAFTYARD_INVALID_ARGUMENT};
use crate::error::{Error, Result, catch_panic, required};
use crate::logging;
use crate::outcome::{Fields, Outcome};
use crate::values::{Text, array};
use raftyard_cluster::recovery::run_command;
use std::ffi::{c_int, c_void};
use std::io::{self, Write};
use std::mem::MaybeUninit;

struct Opener {
    open: Option<unsafe extern "C" fn(state: *mut c_void, output: *mut Output) -> Code>,
    state: *mut c_void,
}

struct Report {
    exit_code: u8,
    stdout: String,
    stderr: String,
}

/// Runs a step of the command that rebuilds a cluster after the loss of its majority, and returns the exit code for
/// your program: 0 after a success, 1 after a failure, and 2 for invalid arguments. Call it instead of starting the
/// node, with the node's `data_dir` and with the operator's arguments, excluding the program's name. "help" lists the
/// steps.
///
/// If the step needs the node's store, it calls `open` once on this thread. That callback passes the store to
/// `raftyard_output_partition_store`, and should fail if the store does not exist. The store is released before this
/// function returns.
///
/// If `printed` is null, the function prints its output. Otherwise, it stores a result that you free with
/// `raftyard_result_free`, whose `data` is for standard output and whose `message` is for standard error.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_recover(
    open: Option<unsafe extern "C" fn(state: *mut c_void, output: *mut Output) -> Code>,
    state: *mut c_void,
    data_dir: Text,
    arguments: *const Text,
    count: usize,
    printed: Option<&mut MaybeUninit<*mut Fields>>,
) -> c_int {
    // SAFETY: the caller passes an array of this length.
    let arguments = unsafe { array("arguments", arguments, count) };
    let opener = Opener { open, state };
    let report = catch_panic(|| run(&opener, data_dir, arguments?)).unwrap_or_else(Report::from);

    let Some(printed) = printed else {
        return report.print().map_or(1, |()| report.exit_code.into());
    };

    let outcome = Outcome::from(report.stdout).with(|fields, arena| fields.message = arena.text(report.stderr));
    printed.write(Box::into_raw(Box::new(outcome)).cast());
    report.exit_code.into()
}

fn run(opener: &Opener, data_dir: Text, arguments: &[Text]) -> Result<Report> {
    required("open", opener.open)?;
    let data_dir = data_dir.path("data_dir")?;
    let arguments: Vec<_> = arguments.iter().map(|text| text.os_str("an argument")).collect::<Result<_>>()?;

    logging::install();
    let output = run_command(|| opener.open_store(), data_dir, arguments);
    logging::flush();

    Ok(Report { exit_code: output.exit_code, stdout: output.stdout, stderr: output.stderr })
}

impl Opener {
    fn open_store(&self) -> io::Result<ForeignPartitions> {
        let store = demand!(self, open(self.state))?.rare().partition_store.take();
        store.ok_or_else(|| io::Error::other("the callback open has not called raftyard_output_partition_store"))
    }
}

impl Report {
    fn print(&self) -> io::Result<()> {
        let printed = io::stdout().write_all(self.stdout.as_bytes()).and_then(|()| io::stdout().flush());
        io::stderr().write_all(self.stderr.as_bytes()).and(printed)
    }
}

impl From<Error> for Report {
    fn from(error: Error) -> Report {
        let exit_code = if error.code == RAFTYARD_INVALID_ARGUMENT { 2 } else { 1 };
        Report { exit_code, stdout: String::new(), stderr: format!("error: {}\n", error.message) }
    }
}
