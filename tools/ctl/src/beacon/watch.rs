//! `raftyard beacon watch`: prints each configuration, keeps a file up to date, or runs a command.

use super::BeaconCommandError;
use bytes::Bytes;
use clap::Args;
use raftyard_beacon::{Client, ClientError, Configuration, Stamp, TlsFiles, Watched};
use raftyard_terminal::stdout::print;
use raftyard_terminal::{beacon_file, print_error};
use rustix::event::{PollFd, PollFlags, poll};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

/// The delay before a failed operation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// Exit after the first configuration.
    #[arg(long)]
    once: bool,
    /// Write each configuration to this file instead of printing it. The file is replaced atomically.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Addresses of one or more members. If a member does not reply, the next one is tried.
    #[arg(long = "url", value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:19877")]
    #[arg(value_parser = super::url)]
    urls: Vec<String>,
    /// Run this command for each configuration, instead of printing the configuration. The command gets the
    /// configuration on standard input. Only one instance of the command runs at a time.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Why a configuration could not be delivered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WatchError {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{}: {error}", command.display())]
    Start { command: OsString, error: io::Error },
    #[error("{} failed for the configuration with {stamp}: {status}", command.display())]
    Failed { command: OsString, stamp: Stamp, status: ExitStatus },
}

pub(super) fn run(args: &WatchArgs) -> Result<(), BeaconCommandError> {
    let members = Members::new(&args.urls)?;
    if args.to.is_none() && args.command.is_empty() {
        print_configurations(members, args.once)
    } else {
        deliver_forever(members, args)
    }
}

/// The members to query. Only one member is used at a time.
struct Members<'a> {
    urls: &'a [String],
    tls: Option<TlsFiles>,
    client: Client,
    /// The number of switches to the next member.
    turns: usize,
}

impl Members<'_> {
    fn new(urls: &[String]) -> Result<Members<'_>, BeaconCommandError> {
        let tls = beacon_file::client_tls()?;
        // Create all clients now, so that a mistyped address is reported immediately.
        let clients = urls.iter().map(|url| Client::new(url, tls.as_ref())).collect::<Result<Vec<_>, _>>()?;
        let client = clients.into_iter().next().expect("there is a default");
        Ok(Members { urls, tls, client, turns: 0 })
    }

    /// Returns the next configuration after `seen` from any member that replies, or `None` if there is none yet.
    fn next(&mut self, seen: Stamp) -> Result<Option<Watched>, ClientError> {
        // Try at least twice even with a single member, which may have closed the connection to make space for others.
        let mut tries = self.urls.len().max(2);
        loop {
            tries -= 1;
            let next = self.client.watch_next(seen);
            if !matches!(next, Ok(Some(_))) {
                // A member that has had no update for a long time may be partitioned from the members that have one.
                self.connect_next()?;
            }
            match next {
                Err(_) if tries > 0 => {}
                next => return next,
            }
        }
    }

    /// Connects to the next member, with the current certificates.
    fn connect_next(&mut self) -> Result<(), ClientError> {
        self.turns += 1;
        self.client = Client::new(&self.urls[self.turns % self.urls.len()], self.tls.as_ref())?;
        Ok(())
    }
}

/// Prints each configuration until standard output is closed.
fn print_configurations(mut members: Members<'_>, once: bool) -> Result<(), BeaconCommandError> {
    std::thread::spawn(exit_when_stdout_closes);
    let mut seen = Stamp::default();
    loop {
        let Some(Watched { configuration: Configuration { stamp, bytes }, missed, .. }) = members.next(seen)? else {
            continue;
        };
        seen = stamp;
        // The extra lines are YAML comments, because the configuration is YAML in clusters that use the Go package.
        let missed = if missed > 0 {
            format!("# configurations missed before the following configuration: {missed}\n")
        } else {
            String::new()
        };
        let text = format!("{missed}# {stamp}\n{}", String::from_utf8_lossy(&bytes));
        let end = if text.ends_with('\n') { "" } else { "\n" };
        let mut out = io::stdout().lock();
        match write!(out, "{text}{end}").and_then(|()| out.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(BeaconCommandError::Output)?,
        }
        if once {
            return Ok(());
        }
    }
}

/// Exits the process as soon as the reader of standard output has closed it, even if there is nothing to print.
fn exit_when_stdout_closes() {
    let out = io::stdout();
    loop {
        let mut watched = [PollFd::new(&out, PollFlags::empty())];
        match poll(&mut watched, None) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(_) if watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) => std::process::exit(0),
            // If the closure cannot be detected here, the process exits on its next write.
            _ => return,
        }
    }
}

/// Delivers each new configuration to a file, a command, or both, and keeps running when members fail.
fn deliver_forever(mut members: Members<'_>, args: &WatchArgs) -> Result<(), BeaconCommandError> {
    let mut seen = Stamp::default();
    let mut done: Option<Bytes> = None;
    let mut is_cut_off = false;
    loop {
        let Watched { configuration, missed, .. } = match members.next(seen) {
            Ok(None) => continue,
            Ok(Some(next)) => next,
            Err(error) => {
                if !std::mem::replace(&mut is_cut_off, true) {
                    print_error(&format!("raftyard beacon: {error}; retrying until a member replies"));
                }
                std::thread::sleep(RETRY_INTERVAL);
                continue;
            }
        };
        is_cut_off = false;
        seen = configuration.stamp;
        if missed > 0 && !args.command.is_empty() {
            print_error(&format!("raftyard beacon: configurations missed before {seen}: {missed}"));
        }
        // A new leader republishes the current configuration under a new stamp. That is not a change.
        if done.as_ref() == Some(&configuration.bytes) {
            continue;
        }
        match deliver(&configuration, args, done.is_none()) {
            Ok(()) => done = Some(configuration.bytes),
            // If delivery has never succeeded, the cause is more likely a wrong argument than a transient failure.
            Err(error) if args.once || done.is_none() && !matches!(error, WatchError::Failed { .. }) => {
                return Err(error.into());
            }
            Err(error) => print_error(&format!("raftyard beacon: {error}")),
        }
        if args.once {
            // Print the stamp for a user who edits the file and publishes it as a replacement. With a command, the
            // output belongs to that command.
            let printed = if args.command.is_empty() { print(&format!("{seen}\n")) } else { Ok(()) };
            return printed.map_err(BeaconCommandError::Output);
        }
    }
}

/// Writes the file first, so that the command can read it.
fn deliver(configuration: &Configuration, args: &WatchArgs, is_first: bool) -> Result<(), WatchError> {
    if let Some(path) = &args.to {
        let mut replaced = replace(path, &configuration.bytes);
        // If the file was written successfully before, keep retrying, because the error is probably transient, such as
        // a full disk.
        while let Err(error) = replaced {
            let error = WatchError::File { path: path.clone(), error };
            if is_first {
                return Err(error);
            }
            print_error(&format!("raftyard beacon: {error}; retrying"));
            std::thread::sleep(10 * RETRY_INTERVAL);
            replaced = replace(path, &configuration.bytes);
        }
    }
    match args.command.split_first() {
        Some((command, arguments)) => run_command(command, arguments, configuration),
        None => Ok(()),
    }
}

/// Replaces a file atomically. Readers see either the old or the new contents, even after a crash.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Replace the target of a symbolic link, not the link itself.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = fs::metadata(&path).ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Err(io::Error::other("the path exists and is not a regular file"));
    }
    if old.is_some() && fs::read(&path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    let mut name = OsString::from(".");
    name.push(path.file_name().ok_or(ErrorKind::IsADirectory)?);
    name.push(format!(".{}", std::process::id()));
    let new = path.with_file_name(name);
    let write = || {
        // Only the owner can read a new file. A file that exists keeps its permissions.
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        if let Some(old) = &old {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&new)))
}

/// Runs a command and waits for it to exit.
fn run_command(command: &OsString, arguments: &[OsString], configuration: &Configuration) -> Result<(), WatchError> {
    let failed = |error| WatchError::Start { command: command.clone(), error };
    let mut child = Command::new(command).args(arguments).stdin(Stdio::piped()).spawn().map_err(failed)?;
    // The command may exit without reading all of its input.
    let fed = child.stdin.take().map_or(Ok(()), |mut input| input.write_all(&configuration.bytes));
    let status = child.wait().map_err(failed)?;
    match fed {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(failed(error)),
        _ if status.success() => Ok(()),
        _ => Err(WatchError::Failed { command: command.clone(), stamp: configuration.stamp, status }),
    }
}
