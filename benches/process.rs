//! A child process that serves requests. Each request and each response is one line of JSON on its standard input or output.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A running child process. Dropping it kills the process with SIGKILL.
#[derive(Debug)]
pub struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Starts `command`.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Process> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().expect("the standard input is piped");
        let output = BufReader::new(child.stdout.take().expect("the standard output is piped"));
        Ok(Process { child, input, output })
    }

    /// Sends a request without waiting for its response.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn send(&mut self, request: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_string(request)?;
        line.push('\n');
        self.input.write_all(line.as_bytes())
    }

    /// Waits for the next response.
    ///
    /// # Errors
    /// Fails if the process has exited, or if the response is not a `T`.
    pub fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut response = String::new();
        if self.output.read_line(&mut response)? == 0 {
            return Err(io::Error::other("a node exited; see its output above"));
        }
        Ok(serde_json::from_str(&response)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors, because the process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
