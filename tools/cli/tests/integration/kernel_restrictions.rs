//! Commands on a host that restricts io_uring or direct I/O. `raftyard bench` falls back and logs one line. A command
//! that requires io_uring prints one line and exits with a non-zero code. A node's other startup checks are tested in
//! `node/tests`.

use crate::program::{PROGRAM, capture, raftyard};
use crate::scratch_dir;
use raftyard_testkit::{skip, skip_without_io_uring};
use std::os::unix::process::CommandExt;
use std::process::Command;

const SMALL_BENCH: &str = "bench --groups 1 --duration 1s --warmup 50ms";
const BENCH_ON_IO_URING: &str = "bench --groups 1 --duration 1s --io-driver io_uring";

/// Runs a benchmark that must fall back to `driver`, and returns the line in which it logs that.
fn fallback_line(command: &mut Command, driver: &str) -> String {
    let (code, stdout, stderr) = capture(command.env_remove("RAFTYARD_IO_DRIVER"));
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stdout.lines().any(|line| line.split_whitespace().eq(["io", "driver", driver])), "{stdout}");

    let lines: Vec<_> = stderr.lines().filter(|line| line.contains(&format!(" {driver} I/O driver"))).collect();
    assert_eq!(lines.len(), 1, "{stderr}");
    lines[0].to_owned()
}

fn restricted(directory: &tempfile::TempDir, arguments: &str, restrict: fn() -> std::io::Result<()>) -> Command {
    let mut command = raftyard(directory, arguments);
    // SAFETY: the restrictions below only make system calls, which is allowed between fork and exec.
    unsafe { command.pre_exec(restrict) };
    command
}

/// Runs a command in a process that is restricted by `restrict`, and returns its one-line error.
fn error_line(arguments: &str, restrict: fn() -> std::io::Result<()>) -> String {
    let scratch = scratch_dir();
    let output = restricted(&scratch, arguments, restrict).output().expect("the program starts");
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
    let line = error_line(BENCH_ON_IO_URING, block_io_uring);
    assert!(line.contains("io_uring is blocked"), "{line}");
}

#[test]
fn wal_probe_reports_that_io_uring_is_blocked() {
    let line = error_line("wal probe --seconds 2", block_io_uring);
    assert!(line.starts_with("raftyard wal probe: io_uring is blocked"), "{line}");
}

#[test]
fn bench_reports_a_low_locked_memory_limit() {
    if skip_without_io_uring() {
        return;
    }

    let line = error_line(BENCH_ON_IO_URING, forbid_locked_memory);
    assert!(line.contains("ulimit -l"), "{line}");
}

#[test]
fn bench_falls_back_if_io_uring_is_blocked() {
    let line = fallback_line(&mut restricted(&scratch_dir(), SMALL_BENCH, block_io_uring), "epoll");
    assert!(line.contains("--security-opt seccomp=") && line.contains("seccomp.json"), "{line}");
}

#[test]
fn bench_falls_back_under_a_low_locked_memory_limit() {
    if skip_without_io_uring() {
        return;
    }

    let line = fallback_line(&mut restricted(&scratch_dir(), SMALL_BENCH, forbid_locked_memory), "epoll");
    assert!(line.contains("ulimit -l"), "{line}");
}

/// ramfs is the only filesystem without direct I/O that an ordinary user can mount.
#[test]
fn a_bench_without_durability_runs_in_memory_with_buffered_writes() {
    let scratch = scratch_dir();
    let on_ramfs = |arguments: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-ec", r#"mount -t ramfs ramfs "$0"; cd "$0"; exec "$@""#]);
        command.arg(scratch.path()).arg(PROGRAM).args(arguments.split(' '));
        command
    };
    if !on_ramfs("--version").output().is_ok_and(|output| output.status.success()) {
        return skip("this user cannot mount a filesystem");
    }

    let line = fallback_line(&mut on_ramfs(&format!("{SMALL_BENCH} --durability none")), "epoll_buffered");
    assert!(line.contains("does not support direct I/O"), "{line}");

    let (code, _, stderr) = capture(&mut on_ramfs(SMALL_BENCH));
    assert!(code == Some(1) && stderr.contains("in memory (ramfs)"), "{stderr}");
}

#[test]
fn an_unknown_driver_in_the_environment_is_rejected() {
    let (code, _, stderr) = capture(raftyard(scratch_dir().path(), SMALL_BENCH).env("RAFTYARD_IO_DRIVER", "aio"));
    assert_eq!((code, stderr.lines().count()), (Some(1), 1), "{stderr}");
    assert!(stderr.contains("RAFTYARD_IO_DRIVER: \"aio\" is not an I/O driver; use auto, io_uring"), "{stderr}");
}
