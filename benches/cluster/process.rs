//! Nodes in child processes. Each request and each response is one line of JSON on the child's standard input or output.

use super::{Cluster, Failure, NodeArgs, stopped};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A running child process. Dropping it kills the process with SIGKILL.
#[derive(Debug)]
pub struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Starts `command` with `args` as its last flags.
    pub fn spawn(command: &mut Command, args: &NodeArgs) -> Result<Process, Failure> {
        let listen: Vec<String> = args.listen.iter().map(SocketAddr::to_string).collect();
        command.args(["--id", &args.id.to_string(), "--listen", &listen.join(",")]);
        command.arg("--dir").arg(&args.dir);

        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().expect("the standard input is piped");
        let output = BufReader::new(child.stdout.take().expect("the standard output is piped"));
        Ok(Process { child, input, output })
    }

    fn send(&mut self, request: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_string(request)?;
        line.push('\n');
        self.input.write_all(line.as_bytes())
    }

    fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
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

impl Cluster<Process> {
    /// Kills a node with SIGKILL, unless it is stopped.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index] = None;
    }

    /// Sends a request to one node, and waits for its response.
    pub fn call<T: DeserializeOwned>(&mut self, index: usize, request: &impl Serialize) -> Result<T, Failure> {
        let process = self.nodes[index].as_mut().ok_or_else(|| stopped(index))?;

        process.send(request)?;
        Ok(process.receive()?)
    }

    /// Sends a request to all running nodes concurrently, and returns their responses.
    pub fn broadcast<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<Vec<T>, Failure> {
        for process in self.nodes.iter_mut().flatten() {
            process.send(request)?;
        }

        let responses = self.nodes.iter_mut().flatten().map(Process::receive);
        Ok(responses.collect::<io::Result<_>>()?)
    }
}

/// Serves the parent's requests in a child process, until the standard input is closed.
pub fn serve<R: DeserializeOwned>(mut respond: impl FnMut(R) -> Result<Value, Failure>) -> Result<(), Failure> {
    for line in io::stdin().lock().lines() {
        let response = respond(serde_json::from_str(&line?)?)?;
        writeln!(io::stdout(), "{response}")?;
    }

    Ok(())
}
