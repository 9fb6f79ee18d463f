//! `raftyard partitions`: sends a command to the admin handler of a program that is built on `Cluster`. The handler
//! parses the command, so this client need not know the commands of the handler's release.

mod handler;
mod http;
mod previous_release;
mod session;

use handler::Handler;
use http::{Endpoint, HttpClient};
use raftyard_cluster::admin::client::{Client, Connection, Progress, Response};
use raftyard_terminal::exit::{self, CommandError};
use raftyard_terminal::stdout::print;
use raftyard_terminal::value::{self, Unit};
use raftyard_terminal::{path, print_error, print_warning};
use serde_json::{Value, json};
use session::Session;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const OK: u16 = 200;
const BAD_REQUEST: u16 = 400;
const UNAUTHORIZED: u16 = 401;
const CONFLICT: u16 = 409;
const NEEDS_CONFIRMATION: u16 = 428;
const UNAVAILABLE: u16 = 503;

/// The pause between two checks of `--wait`.
const WAIT_PAUSE: Duration = Duration::from_millis(250);
/// The commands that `--wait` repeats.
const CHECKS: [&str; 3] = ["status", "settled", "may-stop"];

/// `raftyard partitions`.
#[derive(Debug, clap::Args)]
#[command(after_help = Client::new(&mut Session::default(), false).help(None).body)]
pub struct PartitionsArgs {
    /// Where the program serves Raftyard's admin handler: a port on this host, HOST:PORT, or an http or https URL.
    /// The commands `check` and `help` need none.
    #[arg(value_name = "ADMIN")]
    admin: String,
    /// One of the commands below. Default: status.
    #[arg(value_name = "COMMAND")]
    command: Vec<String>,
    /// A file with the node's token, which changes and backups need. Default: RAFTYARD_TOKEN_FILE.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Connect with TLS and trust this CA: a certificate file, or a directory that contains ca.crt. By default, an
    /// https URL trusts the system's CAs.
    #[arg(long, value_name = "PATH")]
    tls_ca: Option<PathBuf>,
    /// Print the result or the error as one JSON object.
    #[arg(long)]
    json: bool,
    /// Confirm a change that reduces safety. RAFTYARD_YES=1 has the same effect.
    #[arg(long, short)]
    yes: bool,
    /// Show what a change would risk, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Repeat status, settled or may-stop until it succeeds. After any other command, wait until the cluster is settled.
    #[arg(long)]
    wait: bool,
    /// Limit --wait to this time, such as 90s or 2h.
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = Unit::Seconds.flag(1..=u32::MAX))]
    timeout: Option<u32>,
    /// Continue an interrupted backup.
    #[arg(long)]
    resume: bool,
}

struct Invocation<'a> {
    args: &'a PartitionsArgs,
    session: Session,
}

/// Runs the command.
pub fn run(args: &PartitionsArgs) -> Result<(), CommandError> {
    let mut invocation = Invocation { args, session: Session::default() };
    let result = invocation.run();
    drop(invocation);

    let error = match result {
        Ok(response) => return report(&response, args.json),
        Err(error) => error,
    };
    if args.json {
        print_failure(&error.to_string(), error.kind() == ErrorKind::TimedOut)?;
    }

    let code = match error.kind() {
        ErrorKind::Interrupted => exit::INTERRUPTED,
        ErrorKind::InvalidInput => exit::USAGE,
        _ => exit::FAILED,
    };
    Err(CommandError::new(error, code))
}

impl Invocation<'_> {
    fn run(&mut self) -> io::Result<Response> {
        let args = self.args;
        let mut words = args.command.clone();

        if ["check", "help"].contains(&args.admin.to_lowercase().as_str()) {
            words.insert(0, args.admin.clone());
        } else {
            let endpoint = Endpoint::parse(&args.admin).map_err(usage)?;
            let http = HttpClient::new(endpoint, args.tls_ca.as_deref())?;
            self.session.handler = Some(Handler::new(http, token_file(args)?.as_deref())?);
        }

        // A whole command may be in one pair of quotes.
        match &words[..] {
            [] => words.push("status".to_owned()),
            [line] => words = line.split_whitespace().map(str::to_owned).collect(),
            _ => {}
        }
        let name = words.first().map_or(String::new(), |name| name.to_lowercase().replace('_', "-"));

        if let Some(flag) = words.iter().find(|word| word.starts_with("--")) {
            return Err(usage(format!("write {flag:?} as a separate argument, outside of any quotes")));
        }
        if args.resume && name != "backup" && name != "restore" {
            return Err(usage("only the command backup takes --resume"));
        }
        if args.wait && CHECKS.contains(&name.as_str()) {
            return self.repeat(&words.join(" "));
        }

        let response = self.dispatch(&name, &words)?;
        if args.wait && !args.dry_run && response.status == OK && self.session.handler.is_some() {
            self.await_settling()?;
        }
        Ok(response)
    }

    fn dispatch(&mut self, name: &str, words: &[String]) -> io::Result<Response> {
        let args = self.args;
        let file = || match words {
            [_, file] if file != "-" => path::resolve(file, |warning| print_warning("FILE", &warning)).map_err(usage),
            _ => Err(usage(format!("write the command as: {name} FILE"))),
        };

        match name {
            "help" if self.session.handler.is_none() => Ok(self.client().help(words.get(1).map(String::as_str))),
            "check" => self.client().check(&file()?),
            "backup" if args.dry_run => file().and_then(|_| self.client().run("--dry-run backup")),
            "restore" if args.dry_run => {
                self.client().check(&file()?)?;
                self.client().run("--dry-run restore")
            }
            "backup" => self.client().backup(&file()?, args.resume),
            "restore" => self.client().restore(&file()?),
            _ if args.dry_run => self.client().run(&format!("--dry-run {}", words.join(" "))),
            _ => self.confirm_and_send(&words.join(" ")),
        }
    }

    fn client(&mut self) -> Client<'_> {
        Client::new(&mut self.session, self.args.json)
    }

    fn confirm_and_send(&mut self, line: &str) -> io::Result<Response> {
        let variable = std::env::var("RAFTYARD_YES").ok().and_then(|text| value::boolean(&text));
        let response = self.send(line, self.args.yes || variable == Some(true))?;

        let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal() && !self.args.json;
        if response.status != NEEDS_CONFIRMATION || !can_ask {
            return Ok(response);
        }

        // The last line is the advice to pass --yes.
        let (risk, _) = response.body.trim_end().rsplit_once('\n').unwrap_or((&response.body, ""));
        print_error(&format!("{risk}\nType yes to continue:"));

        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if !answer.trim().eq_ignore_ascii_case("yes") {
            return Err(io::Error::other("nothing was changed"));
        }
        self.send(line, true)
    }

    fn send(&mut self, line: &str, is_confirmed: bool) -> io::Result<Response> {
        let flag = if is_confirmed { "--yes " } else { "" };

        self.client().run(&format!("{flag}{line}"))
    }

    /// Whether `may-stop` fails because of a mistyped id, for which waiting does not help.
    fn names_unknown_node(&mut self, line: &str) -> bool {
        let response = Client::new(&mut self.session, true).run(line);
        let reply = response.ok().and_then(|response| serde_json::from_str::<Value>(&response.body).ok());

        reply.is_some_and(|reply| reply["is_unknown_node"] == true || previous_release::names_unknown_node(&reply))
    }

    fn await_settling(&mut self) -> io::Result<()> {
        let (kind, cause) = match self.repeat("settled") {
            Ok(response) if response.status == OK => return Ok(()),
            Ok(response) => (ErrorKind::Other, summary(&response)),
            Err(error) if error.kind() == ErrorKind::TimedOut => (ErrorKind::Other, "the node has not replied".into()),
            Err(error) => (error.kind(), error.to_string()),
        };
        Err(io::Error::new(kind, format!("the command has succeeded, but the wait has ended early: {cause}")))
    }

    /// Repeats a check until it succeeds. The node may be restarting meanwhile.
    fn repeat(&mut self, line: &str) -> io::Result<Response> {
        let started = Instant::now();
        let has_argument = line.contains(' ');
        let timeout = self.args.timeout.map_or(Duration::MAX, |seconds| Duration::from_secs(seconds.into()));

        loop {
            let asked_at = Instant::now();
            let result = self.send(line, false);

            let mut progress = Progress::default();
            progress.text = match &result {
                _ if started.elapsed() >= timeout => return result,
                Ok(response) if response.status == CONFLICT && has_argument && self.names_unknown_node(line) => {
                    return result;
                }
                Ok(response) if [CONFLICT, UNAVAILABLE].contains(&response.status) => summary(response),
                Err(error) if matches!(error.kind(), ErrorKind::NotConnected | ErrorKind::TimedOut) => {
                    error.to_string()
                }
                _ => return result,
            };
            self.session.show(&progress)?;

            // The status of a large cluster is expensive.
            std::thread::sleep(asked_at.elapsed().clamp(WAIT_PAUSE, WAIT_PAUSE * 8));
        }
    }
}

fn token_file(args: &PartitionsArgs) -> io::Result<Option<PathBuf>> {
    match &args.token_file {
        Some(file) => Ok(Some(file.clone())),
        None => path::from_variable("RAFTYARD_TOKEN_FILE").map_err(usage),
    }
}

fn report(response: &Response, wants_json: bool) -> Result<(), CommandError> {
    let Response { status, body, .. } = response;
    if *status == OK {
        return print(body).map_err(CommandError::failed);
    }

    let is_report = body.lines().count() > 1;
    if wants_json && !body.starts_with('{') {
        print_failure(body.trim_end(), false)?;
    } else if wants_json || is_report {
        print(body).map_err(CommandError::failed)?;
    }

    Err(match *status {
        NEEDS_CONFIRMATION => CommandError::failed("this change reduces safety, and needs --yes"),
        _ if is_report => CommandError::failed("the cluster needs attention; see docs/runbooks/partitions.md"),
        BAD_REQUEST => CommandError::new(summary(response), exit::USAGE),
        _ => CommandError::failed(summary(response)),
    })
}

/// Returns the first line of a failure, which may be text or JSON.
fn summary(response: &Response) -> String {
    let object = serde_json::from_str::<Value>(&response.body);
    let text = match &object {
        Ok(object) => object["message"].as_str().unwrap_or("the cluster needs attention"),
        Err(_) => &response.body,
    };
    text.lines().next().unwrap_or_default().to_owned()
}

fn print_failure(message: &str, is_outcome_unknown: bool) -> Result<(), CommandError> {
    let mut failure = json!({ "ok": false, "message": message });
    if is_outcome_unknown {
        failure["is_outcome_unknown"] = true.into();
    }

    print(&format_args!("{failure}\n")).map_err(CommandError::failed)
}

fn usage(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, problem.into())
}
