//! The client's side of the commands, on which `raftyard partitions` is built.
//!
//! This module has no HTTP client. Implement [`Connection`] with yours. All calls block.

pub use super::proof::proof;
pub use crate::tasks::Progress;

use super::reply::Reply;
use super::{BODY_BYTES_MAX, COMMAND_BYTES_MAX, backups, polls, syntax};
use crate::backup::served::{Download, Upload};
use crate::backup::{BackupError, Earlier};
use crate::tasks::{Poll, Update};
use bytes::Bytes;
use raftyard_node::notation::size;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The type of the handler's own plain responses with status 503. A proxy uses that status too, after its timeout.
pub const UNAVAILABLE_CONTENT_TYPE: &str = "text/plain; charset=utf-8; handler=raftyard";

/// A poll is sent at most this many times.
const ATTEMPTS_MAX: u32 = 6;
/// The pause after a failed poll starts at zero, and grows by this much.
const PAUSE_STEP: Duration = Duration::from_millis(500);

/// The connection to one node's handler, and to the operator.
pub trait Connection {
    /// Sends `POST /command` once, with the token or its [`proof`]. Unless the request is repeatable, use a new connection, because the
    /// client does not send it again after an error.
    ///
    /// # Errors
    /// Returns an error if there is no response. After the kind `Interrupted`, the request is not repeated.
    fn post(&mut self, body: &[u8], is_repeatable: bool) -> io::Result<Response>;

    /// Shows the progress of a long command.
    ///
    /// # Errors
    /// Return an error of the kind `Interrupted` to stop the command.
    fn show(&mut self, progress: &Progress) -> io::Result<()>;
}

/// The result of a request or of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Response {
    /// The status code. It is 200 after a success, and 428 if the command needs `--yes`.
    pub status: u16,
    /// The text or the JSON.
    pub body: String,
}

/// Runs commands through a connection.
pub struct Client<'a> {
    connection: &'a mut dyn Connection,
    wants_json: bool,
    /// The size of the next bodies. It shrinks until the node's HTTP server accepts it.
    body_bytes: usize,
    accepted_bytes: usize,
}

/// Replies to the requests of a task.
type Server<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Bytes, BackupError>;

impl Response {
    /// Describes an HTTP response.
    #[must_use]
    pub const fn new(status: u16, body: String) -> Response {
        Response { status, body }
    }
}

impl<'a> Client<'a> {
    /// Returns a client whose results are text or JSON.
    pub fn new(connection: &'a mut dyn Connection, wants_json: bool) -> Client<'a> {
        Client { connection, wants_json, body_bytes: BODY_BYTES_MAX, accepted_bytes: COMMAND_BYTES_MAX }
    }

    /// Runs a command that needs no file, such as `verify` or `replicas 1 --yes`, and waits for its result.
    ///
    /// # Errors
    /// Returns the errors of the connection.
    pub fn run(&mut self, command: &str) -> io::Result<Response> {
        let response = self.start(command)?;
        let Some(task) = task_of(&response) else { return Ok(response) };

        let result = self.follow_or_stop(task, &mut |_| Err(io::Error::other("the command names no file").into()));
        result.map_err(|error| with_advice(&error, "The command may be incomplete, so repeat it"))
    }

    /// Writes a backup to a new file on this host. With `resumes`, it continues the partial file of an earlier call.
    ///
    /// # Errors
    /// Returns the errors of [`run`](Client::run), and an error if the file exists or cannot be written.
    pub fn backup(&mut self, path: &Path, resumes: bool) -> io::Result<Response> {
        // A wrong token or address must not cost the partial file.
        let trial = self.run("backup --dry-run")?;
        if trial.status != 200 {
            return Ok(trial);
        }

        let earlier = if resumes { Earlier::Resume } else { Earlier::Replace };
        let opened = Download::open(path, earlier, &mut |done, total| self.show_check(done, total));
        let mut file = opened.map_err(file_error)?;

        match self.run_with("backup", &mut |request| file.handle_request(request)) {
            Ok(response) if response.status == 200 => file.publish(path).map(|()| response),
            result if file.has_data() => {
                self.advise(result, "To continue the backup, repeat the command with --resume")
            }
            result => result,
        }
    }

    /// Checks a backup on this host, and restores it. A repeated call sends only the missing partitions.
    ///
    /// # Errors
    /// Returns the errors of [`run`](Client::run) and of [`check`](Client::check).
    pub fn restore(&mut self, path: &Path) -> io::Result<Response> {
        // The check of a large file takes long.
        let trial = self.run("restore --dry-run")?;
        if trial.status != 200 {
            return Ok(trial);
        }

        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(format!("{} is not a regular file; save the backup in one", path.display())));
        }
        let mut file = self.open(path)?;

        let result = self.run_with("restore", &mut |request| file.handle_request(request));
        self.advise(result, "To continue the restore, repeat the command; to undo it, run cancel-restore")
    }

    /// Checks a backup on this host, and sends no request.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or is incomplete or corrupt.
    pub fn check(&mut self, path: &Path) -> io::Result<Response> {
        let file = self.open(path)?;
        Ok(self.render(backups::describe("The backup is intact.", &file.backup)))
    }

    /// Describes one or all commands of this release, and sends no request.
    #[must_use]
    pub fn help(&self, command: Option<&str>) -> Response {
        self.render(syntax::help(command))
    }

    /// Adds advice to the result of a job that was interrupted.
    fn advise(&self, result: io::Result<Response>, advice: &str) -> io::Result<Response> {
        match result {
            Ok(Response { status: 503, body }) if !self.wants_json => {
                Ok(Response::new(503, format!("{}. {advice}\n", body.trim_end())))
            }
            result => result.map_err(|error| with_advice(&error, advice)),
        }
    }

    fn render(&self, reply: Reply) -> Response {
        let response = reply.render(self.wants_json);
        Response::new(response.status, response.body)
    }

    fn open(&mut self, path: &Path) -> io::Result<Upload> {
        Upload::open(path, &mut |done, total| self.show_check(done, total)).map_err(file_error)
    }

    fn show_check(&mut self, done: u64, total: u64) -> io::Result<()> {
        self.connection.show(&Progress { done, total, text: format!("checked {} of {}", size(done), size(total)) })
    }

    fn run_with(&mut self, command: &str, server: Server<'_>) -> io::Result<Response> {
        let response = self.start(command)?;

        match task_of(&response) {
            Some(task) => self.follow_or_stop(task, server),
            None => Ok(response),
        }
    }

    fn start(&mut self, command: &str) -> io::Result<Response> {
        let format = if self.wants_json { "--json " } else { "" };
        self.connection.post(format!("--client {format}{command}").as_bytes(), false)
    }

    fn follow_or_stop(&mut self, task: u64, server: Server<'_>) -> io::Result<Response> {
        self.follow(task, server).inspect_err(|_| {
            // Without this message, the task stops after its idle time.
            let _ = self.connection.post(&polls::encode_poll(task, &Poll::Stop), false);
        })
    }

    fn follow(&mut self, task: u64, server: Server<'_>) -> io::Result<Response> {
        let mut update = Update::default();

        loop {
            update = match (update.outcome, update.request) {
                (Some((status, body)), _) => return Ok(Response::new(status, body)),
                (None, Some((number, request))) => self.reply(task, number, &server(&request).map_err(file_error)?)?,
                (None, None) => self.poll(&polls::encode_poll(task, &Poll::Wait), ATTEMPTS_MAX)?,
            };
        }
    }

    /// Sends a reply in fragments, until the task has all of it or has ended.
    fn reply(&mut self, task: u64, request: u64, reply: &Bytes) -> io::Result<Update> {
        let mut offset = 0;

        loop {
            let end = reply.len().min(offset + self.body_bytes - polls::OVERHEAD_BYTES_MAX);
            let poll = Poll::Reply { request, offset, fragment: reply.slice(offset..end), is_last: end == reply.len() };
            let body = polls::encode_poll(task, &poll);

            // A server may reject a large body in any way, even by closing the connection.
            let may_be_too_large = body.len() > self.accepted_bytes;
            match self.poll(&body, if may_be_too_large { 2 } else { ATTEMPTS_MAX }) {
                Ok(update) if update.request.as_ref().is_some_and(|(number, _)| *number == request) => offset = end,
                Err(error) if may_be_too_large && error.kind() != io::ErrorKind::Interrupted => {
                    self.body_bytes = (body.len() / 2).max(self.accepted_bytes);
                }
                result => return result,
            }
        }
    }

    fn poll(&mut self, body: &[u8], attempts_max: u32) -> io::Result<Update> {
        let is_final = |error: &io::Error| matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::NotFound);
        let mut failures = 0;

        let update = loop {
            match self.connection.post(body, true).and_then(|response| read_update(&response)) {
                Err(error) if failures + 1 < attempts_max && !is_final(&error) => {
                    std::thread::sleep(PAUSE_STEP * failures);
                    failures += 1;
                }
                result => break result?,
            }
        };

        self.accepted_bytes = self.accepted_bytes.max(body.len());
        if update.outcome.is_none() {
            self.connection.show(&update.progress)?;
        }
        Ok(update)
    }
}

/// Returns the id of the task, if the response shows that the command runs as a task.
fn task_of(response: &Response) -> Option<u64> {
    response.body.trim_end().parse().ok().filter(|_| response.status == 202)
}

fn with_advice(error: &io::Error, advice: &str) -> io::Error {
    io::Error::new(error.kind(), format!("{error}. {advice}"))
}

fn read_update(response: &Response) -> io::Result<Update> {
    let Response { status, body } = response;

    match status {
        200 => polls::decode_update(body).ok_or_else(|| io::Error::other("a response was truncated or altered")),
        410 => Err(io::Error::new(io::ErrorKind::NotFound, body.trim_end())),
        _ => Err(io::Error::other(format!("{} (HTTP {status})", body.lines().next().unwrap_or_default()))),
    }
}

fn file_error(error: BackupError) -> io::Error {
    match error {
        BackupError::File(error) if error.kind() == io::ErrorKind::Interrupted => error,
        error => io::Error::other(error),
    }
}

impl std::fmt::Debug for Client<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("wants_json", &self.wants_json).finish_non_exhaustive()
    }
}
