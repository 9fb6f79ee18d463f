//! `raftyard beacon`: runs a member, or sends requests to running members.

mod watch;

use clap::{Args, Subcommand};
use raftyard_beacon::{
    Beacon, BeaconConfig, BeaconLost, Client, ClientError, Configuration, ReplaceError, Stamp, StartBeaconError,
    StatusReport,
};
use raftyard_terminal::beacon_file::{self, FileError};
use raftyard_terminal::exit::{self, CommandError};
use raftyard_terminal::interrupt::Signals;
use raftyard_terminal::log_writer::LogWriter;
use raftyard_terminal::stdout::print;
use raftyard_terminal::value;
use std::convert::Infallible;
use std::fmt::Write;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use watch::{WatchArgs, WatchError};

/// How often a running member checks for a shutdown request and for state changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// `raftyard beacon`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BeaconArgs {
    /// Read settings from this TOML file. Environment variables override the file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<BeaconCommand>,
}

#[derive(Debug, Subcommand)]
enum BeaconCommand {
    /// Show a running member's role, the current leader, and the term and version of the member's configuration.
    Status(UrlArg),
    /// Publish a file as the new configuration. The request is sent to the leader automatically.
    Publish {
        /// The file to publish, or `-` for standard input.
        file: PathBuf,
        /// Publish only if the current configuration has this term and version, such as 3.7. The `watch` and `status`
        /// commands show the current term and version.
        #[arg(long, value_name = "TERM.VERSION")]
        replaces: Option<Stamp>,
        #[command(flatten)]
        at: UrlArg,
    },
    /// Follow the configuration: print each new version, write it to a file, or pass it to a command.
    Watch(WatchArgs),
}

#[derive(Debug, Args)]
struct UrlArg {
    /// The address of any member.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:19877", value_parser = url)]
    url: String,
}

/// Why `raftyard beacon` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BeaconCommandError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Start(#[from] StartBeaconError),
    #[error(transparent)]
    Lost(#[from] BeaconLost),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Replace(#[from] ReplaceError<ClientError>),
    #[error(transparent)]
    Watch(#[from] WatchError),
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
}

/// Runs a command.
pub fn run(args: BeaconArgs) -> Result<(), CommandError> {
    dispatch(args).map_err(|error| match error {
        BeaconCommandError::Client(ClientError::Address(_)) => CommandError::new(error, exit::USAGE),
        _ => CommandError::failed(error),
    })
}

fn dispatch(args: BeaconArgs) -> Result<(), BeaconCommandError> {
    match args.command {
        None => member(args.config.as_deref()),
        Some(BeaconCommand::Status(at)) => {
            let status = client(&at)?.status()?;
            print(&describe_status(&status)).map_err(BeaconCommandError::Output)
        }
        Some(BeaconCommand::Publish { file, replaces, at }) => {
            let (mut client, configuration) = (client(&at)?, read(&file)?);
            let stamp = match replaces {
                Some(replaces) => client.replace(replaces, configuration)?,
                None => client.publish(configuration)?,
            };
            print(&format!("published: {stamp}\n")).map_err(BeaconCommandError::Output)
        }
        Some(BeaconCommand::Watch(args)) => watch::run(&args),
    }
}

/// The client validates the address.
fn url(text: &str) -> Result<String, Infallible> {
    let text = value::bare(text);
    Ok(text.parse::<u16>().map_or_else(|_| text.to_owned(), |port| format!("127.0.0.1:{port}")))
}

fn client(at: &UrlArg) -> Result<Client, BeaconCommandError> {
    Ok(Client::new(&at.url, beacon_file::client_tls()?.as_ref())?)
}

fn read(path: &Path) -> Result<Vec<u8>, BeaconCommandError> {
    let mut bytes = Vec::new();
    // Read at most one byte beyond the size limit, which is enough to reject an oversized file.
    let limit = BeaconConfig::CONFIGURATION_BYTES_MAX as u64 + 1;
    let read = match path.to_str() {
        Some("-") => io::stdin().lock().take(limit).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    read.map_err(|error| BeaconCommandError::Read { path: path.to_owned(), error })?;
    Ok(bytes)
}

/// Runs a member until it is asked to shut down, and reports its state changes.
fn member(file: Option<&Path>) -> Result<(), BeaconCommandError> {
    let signals = Signals::listen().map_err(BeaconCommandError::Signals)?;
    let config = beacon_file::load(file)?;
    let writer = LogWriter::new(io::stdout());
    let data_dir = config.data_dir.clone();
    let beacon = Beacon::start(config)?;
    let mut reported = beacon.status();
    writer.send(format!("member {} is running; its data directory is {}\n", reported.id, data_dir.display()));
    let mut configurations = beacon.subscribe();
    let other = writer.clone();
    std::thread::spawn(move || {
        while let Some(Configuration { stamp, bytes }) = configurations.wait() {
            other.send(format!("configuration: {stamp}, {} bytes\n", bytes.len()));
        }
    });
    while !signals.should_stop() && !beacon.has_ended() {
        if signals.take_reload() {
            writer.send(
                "SIGHUP ignored: certificates are reloaded automatically within seconds, and other settings need a \
                 restart\n",
            );
        }
        let status = beacon.status();
        if (status.role, &status.leader_url) != (reported.role, &reported.leader_url) {
            let leader = status.leader_url.as_deref().unwrap_or("unknown");
            let role = format!("{:?}", status.role).to_lowercase();
            writer.send(format!("{role}, term {}; leader: {leader}\n", status.term));
            reported = status;
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
    let ended = beacon.shutdown();
    writer.finish();
    Ok(ended?)
}

fn describe_status(status: &StatusReport) -> String {
    let unknown = || "unknown".to_owned();
    let mut text =
        format!("member         {}\nrole           {}\nterm           {}\n", status.id, status.role, status.term);
    let leader = status.leader.as_ref().zip(status.leader_url.as_ref());
    let leader = leader.map_or_else(unknown, |(leader, url)| format!("{leader} at {url}"));
    // Writing to a string can't fail.
    let _ = writeln!(text, "leader         {leader}");
    let _ = writeln!(text, "configuration  {}, {} bytes", status.stamp, status.configuration_bytes);
    if let Some(trouble) = &status.trouble {
        let _ = writeln!(text, "trouble        {trouble}");
    }
    for (why, times) in &status.refused {
        let _ = writeln!(text, "refused        {times} times: {why}");
    }
    text
}
