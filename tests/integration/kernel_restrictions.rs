//! When the kernel restricts `raftyard bench` or `raftyard wal probe`, the command must print one clear line and exit with a
//! non-zero code, instead of panicking in the executor. A node's own startup checks are tested in `node/tests`.

use crate::program::raftyard;
use crate::scratch_dir;
use std::os::unix::process::CommandExt;

const SMALL_BENCH: &str = "bench --groups 1 --duration 1s";

/// Runs a command in a process that is restricted by `restrict`, and returns its one-line error.
fn error_line(arguments: &str, restrict: fn() -> std::io::Result<()>) -> String {
    let scratch = scratch_dir();
    let mut command = raftyard(&scratch, arguments);
    // SAFETY: the restrictions below only make system calls, which is allowed between fork and exec.
    unsafe { command.pre_exec(restrict) };
    let output = command.output().expect("the program starts");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "the command must fail: {stderr}");
    assert_eq!(stderr.lines().count(), 1, "one line: {stderr}");
    assert_eq!(
        std::fs::read_dir(scratch.path()).expect("the path exists").count(),
        0,
        "the command must leave no files"
    );
    stderr
}

fn checked(result: libc::c_int) -> std::io::Result<()> {
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Sets the process's locked-memory limit to zero.
fn forbid_locked_memory() -> std::io::Result<()> {
    let limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the limit outlives the call.
    checked(unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) })
}

/// Makes `io_uring_setup` fail with `EPERM`, as container runtimes do.
fn block_io_uring() -> std::io::Result<()> {
    const LOAD_WORD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const JUMP_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    let step = |code, jt, k| libc::sock_filter { code, jt, jf: 0, k };
    let mut filter = [
        // The system call number is the first field of `seccomp_data`.
        step(LOAD_WORD, 0, 0),
        step(JUMP_EQUAL, 1, libc::SYS_io_uring_setup as u32),
        step(RETURN, 0, libc::SECCOMP_RET_ALLOW),
        step(RETURN, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: no pointer is passed.
    checked(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })?;
    // SAFETY: the program and its filter outlive the call.
    checked(unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) })
}

#[test]
fn bench_reports_that_io_uring_is_blocked() {
    let line = error_line(SMALL_BENCH, block_io_uring);
    assert!(line.contains("io_uring is blocked"), "{line}");
}

#[test]
fn wal_probe_reports_that_io_uring_is_blocked() {
    let line = error_line("wal probe --seconds 2", block_io_uring);
    assert!(line.starts_with("raftyard wal probe: io_uring is blocked"), "{line}");
}

#[test]
fn bench_reports_a_low_locked_memory_limit() {
    let line = error_line(SMALL_BENCH, forbid_locked_memory);
    assert!(line.contains("ulimit -l"), "{line}");
}
