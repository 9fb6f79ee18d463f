//! Skipping a test that cannot run on this host.

use std::fmt::Display;
use std::io::Write;

/// Reports that the current test cannot run on this host. The caller then returns from the test.
///
/// # Examples
///
/// ```no_run
/// # fn test() {
/// if !std::path::Path::new("/dev/shm").exists() {
///     return raftyard_testkit::skip("/dev/shm does not exist");
/// }
/// # }
/// ```
///
/// # Panics
///
/// Panics if the environment variable `CI` is set, because CI must run every test.
#[track_caller]
pub fn skip(reason: impl Display) {
    skip_or_fail(&reason, std::env::var_os("CI").is_some(), &mut std::io::stderr());
}

/// Calls [`skip`] and returns true if the nodes of this process would not use io_uring. Only tests of io_uring itself
/// and of glommio's tasks may use this.
#[cfg(feature = "io_uring")]
#[must_use]
#[track_caller]
pub fn skip_without_io_uring() -> bool {
    let is_missing = !has_io_uring();
    if is_missing {
        skip("io_uring is not available");
    }
    is_missing
}

/// Returns whether the nodes of this process and of its children use io_uring by default.
#[cfg(feature = "io_uring")]
#[must_use]
pub fn has_io_uring() -> bool {
    use raftyard_storage::device::IoDriver;
    use rustix::process::{Resource, getrlimit};

    let is_selected = matches!(IoDriver::for_this_host(), IoDriver::Auto | IoDriver::IoUring);
    let has_locked_memory = getrlimit(Resource::Memlock).maximum.is_none_or(|bytes| bytes >= 1 << 20);
    is_selected && has_locked_memory
}

#[track_caller]
fn skip_or_fail(reason: &dyn Display, in_ci: bool, output: &mut dyn Write) {
    assert!(!in_ci, "this test cannot run here, and CI must not skip tests: {reason}");
    let thread = std::thread::current();
    // The test harness hides the `eprintln!` output of a passing test, but it does not capture direct writes.
    writeln!(output, "skipped {}: {reason}", thread.name().unwrap_or("a test")).expect("stderr is writable");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_printed_outside_ci() {
        let mut output = Vec::new();
        skip_or_fail(&"no IPv6", false, &mut output);
        let output = String::from_utf8(output).unwrap();
        assert!(output.starts_with("skipped ") && output.ends_with(": no IPv6\n"), "{output}");
    }

    #[test]
    #[should_panic(expected = "CI must not skip tests: no IPv6")]
    fn skipping_fails_in_ci() {
        skip_or_fail(&"no IPv6", true, &mut Vec::new());
    }
}
