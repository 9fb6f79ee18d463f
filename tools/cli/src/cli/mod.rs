//! The command line: parses it, starts the chosen command, and turns its result into an exit code.
//!
//! An error is reported as one line on standard error and a non-zero exit code. No user input may cause a panic.

#[cfg(feature = "serve")]
mod manual;

#[cfg(feature = "serve")]
use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};
use clap::{Parser, Subcommand};
use raftyard_bench::BenchCommand;
#[cfg(all(feature = "beacon", feature = "cli"))]
use raftyard_ctl::beacon;
#[cfg(feature = "partitions")]
use raftyard_ctl::partitions::{self, PartitionsArgs};
#[cfg(feature = "cli")]
use raftyard_ctl::wal::{self, Wal};
#[cfg(feature = "serve")]
use raftyard_server::{CertsArgs, OperatorCommand, ServeArgs, StatusArgs};
use raftyard_terminal::exit::{self, CommandError};
use raftyard_terminal::log_writer::LogWriter;
use raftyard_terminal::{flags, log_level, password, print_error};
use std::ffi::OsString;
use std::process::ExitCode;
use tracing::level_filters::LevelFilter;

/// A thread-per-core multi-Raft runtime that hosts thousands of durable Raft groups per node.
#[derive(Debug, Parser)]
#[command(name = "raftyard", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Benchmark a cluster in this process, on separate hosts or in a running server, and verify the replies.
    Bench(Box<BenchCommand>),
    /// Run or query a beacon: a small cluster that agrees on a leader and on one configuration.
    #[cfg(all(feature = "beacon", feature = "cli"))]
    Beacon(beacon::BeaconArgs),
    /// Run a node of a replicated key-value store that speaks the Redis Cluster protocol.
    #[cfg(feature = "serve")]
    Serve(ServeArgs),
    /// Show the status of a `serve` node. Exits with an error if the node is not ready.
    #[cfg(feature = "serve")]
    Status(StatusArgs),
    #[cfg(feature = "serve")]
    #[command(flatten)]
    Operator(OperatorCommand),
    /// Show or change the cluster of a program that is built on the library's `Cluster`.
    #[cfg(feature = "partitions")]
    Partitions(PartitionsArgs),
    /// Create a certificate authority and TLS certificates for nodes.
    #[cfg(feature = "serve")]
    Certs(CertsArgs),
    /// Inspect and verify write-ahead logs, and measure disks.
    #[cfg(feature = "cli")]
    #[command(subcommand)]
    Wal(Wal),
    /// Print a shell completion script.
    #[cfg(feature = "serve")]
    Completions {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Print the man page, or write the man pages of all commands to a directory.
    #[cfg(feature = "serve")]
    Man {
        /// The output directory, such as /usr/local/share/man/man1.
        directory: Option<std::path::PathBuf>,
    },
}

/// Runs the program with these arguments, the first being its own name.
pub(crate) fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let cli = match flags::parse::<Cli>(&arguments) {
        Ok(cli) => cli,
        Err(mut error) if error.use_stderr() && !is_bare_help(&error) => {
            password::redact(&mut error, &arguments);
            print_error(&one_line(&error));
            return ExitCode::from(exit::USAGE);
        }
        Err(help) => {
            let code = if help.use_stderr() { exit::USAGE } else { 0 };
            // Ignore a closed pipe while printing `--help`.
            let _ = help.print();
            return ExitCode::from(code);
        }
    };
    let log = start_log(&cli.command);
    let (name, result) = dispatch(cli.command);
    match &result {
        Ok(()) => {}
        #[cfg(feature = "serve")]
        Err(error) if raftyard_server::exit_as_json(error) => {}
        Err(error) => log.send(format!("raftyard {name}: {error}\n")),
    }
    log.finish();
    result.map_or_else(|error| ExitCode::from(error.exit_code()), |()| ExitCode::SUCCESS)
}

/// Runs a command. Returns its name and its result.
fn dispatch(command: Command) -> (&'static str, Result<(), CommandError>) {
    match command {
        Command::Bench(args) => ("bench", raftyard_bench::run(*args)),
        #[cfg(all(feature = "beacon", feature = "cli"))]
        Command::Beacon(args) => ("beacon", beacon::run(args)),
        #[cfg(feature = "serve")]
        Command::Serve(args) => ("serve", raftyard_server::serve(&args)),
        #[cfg(feature = "serve")]
        Command::Operator(command) => (command.name(), command.run()),
        #[cfg(feature = "serve")]
        Command::Status(args) => ("status", raftyard_server::status(&args)),
        #[cfg(feature = "partitions")]
        Command::Partitions(args) => ("partitions", partitions::run(&args)),
        #[cfg(feature = "serve")]
        Command::Certs(args) => ("certs", raftyard_server::certs(&args)),
        #[cfg(feature = "serve")]
        Command::Completions { shell } => {
            ("completions", manual::completions(Cli::command(), shell).map_err(CommandError::failed))
        }
        #[cfg(feature = "serve")]
        Command::Man { directory } => {
            ("man", manual::man(Cli::command(), directory.as_deref()).map_err(CommandError::failed))
        }
        #[cfg(feature = "cli")]
        Command::Wal(command) => (command.name(), wal::run(&command)),
    }
}

fn is_bare_help(error: &clap::Error) -> bool {
    error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

/// Formats a clap error and its remedy as a single line, so that it is easy to grep.
fn one_line(error: &clap::Error) -> String {
    if let Some(ContextValue::String(command)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(feature) = missing_feature(command)
    {
        return format!("raftyard: this build lacks the command '{command}'; build it with --features {feature}");
    }

    // The first paragraph describes the problem.
    let text = error.to_string();
    let problem = text.split("\n\n").next().unwrap_or_default().replacen("error:", "raftyard:", 1);

    let advice = suggestion(error).map_or("see --help for usage".to_owned(), |name| format!("did you mean '{name}'?"));
    let line = format!("{problem}; {advice}");
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the command, flag or value that is most similar to a mistyped one.
fn suggestion(error: &clap::Error) -> Option<&String> {
    let kinds = [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::SuggestedValue];

    kinds.into_iter().find_map(|kind| match error.get(kind)? {
        ContextValue::String(name) => Some(name),
        ContextValue::Strings(names) => names.last(),
        _ => None,
    })
}

/// Returns the features that would add a command to this build.
fn missing_feature(command: &str) -> Option<&'static str> {
    match command {
        "wal" if !cfg!(feature = "cli") => Some("cli"),
        "beacon" if !cfg!(all(feature = "beacon", feature = "cli")) => Some("beacon,cli"),
        "partitions" if !cfg!(feature = "partitions") => Some("partitions"),
        "serve" if !cfg!(feature = "serve") => Some("serve"),
        _ => None,
    }
}

/// Starts logging warnings to standard error. A `serve` node uses a logger with more settings.
fn start_log(command: &Command) -> LogWriter {
    let writer = LogWriter::new(std::io::stderr());
    let log = writer.clone();
    let level = match command {
        // A backup may recover a copy of a node. The library's warnings about that would be false for the node itself.
        #[cfg(feature = "serve")]
        Command::Operator(OperatorCommand::Backup(_)) => LevelFilter::ERROR,
        _ => LevelFilter::WARN,
    };
    match command {
        #[cfg(feature = "serve")]
        Command::Serve(_) => raftyard_server::start_log(log),
        _ => tracing_subscriber::fmt()
            .with_writer(move || log.clone())
            .with_max_level(log_level().unwrap_or(level))
            .init(),
    }
    writer
}

#[cfg(all(test, feature = "cli"))]
mod tests {
    use super::*;

    fn rejection(arguments: &[&str]) -> String {
        let arguments = ["raftyard"].iter().chain(arguments);
        one_line(&Cli::try_parse_from(arguments).expect_err("must be rejected"))
    }

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }

    #[test]
    fn an_invalid_flag_is_rejected_in_one_line_that_names_it() {
        for (arguments, names) in [
            (&["bench", "--value-bytes", "7"][..], "--value-bytes"),
            (&["bench", "--groups", "0"], "--groups"),
            (&["bench", "--groups", "many"], "--groups"),
            (&["bench", "--nodes", "0"], "--nodes"),
            (&["bench", "--concurrency", "0"], "--concurrency"),
            (&["bench", "--duration", "10"], "--duration"),
            (&["bench", "--duration", "0s"], "--duration"),
            (&["bench", "--durability", "maybe"], "--durability"),
            (&["bench", "--rate", "0"], "--rate"),
            (&["bench", "--rate", "5", "--sweep"], "--sweep"),
            (&["bench", "--arrivals", "poisson"], "--rate"),
            (&["bench", "--reads", "101"], "--reads"),
            (&["bench", "--zipf-exponent", "NaN"], "--zipf-exponent"),
            (&["bench", "--target", "127.0.0.1:1", "--stages"], "--stages"),
            (&["bench", "report"], "<JSON>"),
            (&["bench", "--wrong"], "--wrong"),
            (&["bunch"], "bunch"),
            #[cfg(all(feature = "beacon", feature = "cli"))]
            (&["beacon", "publish"], "<FILE>"),
            #[cfg(all(feature = "beacon", feature = "cli"))]
            (&["beacon", "status", "--uri", "x"], "--uri"),
            (&["wal", "prove"], "prove"),
            (&["wal", "probe", "--seconds", "1"], "--seconds"),
            (&["wal", "probe", "--seconds", "soon"], "--seconds"),
            (&["wal", "probe", "--dirs", "."], "--dirs"),
            (&["wal", "inspekt", "."], "inspekt"),
            (&["wal", "verify"], "<DIRECTORY>"),
            (&["wal", "dump", ".", "--from-seq", "first"], "--from-seq"),
            (&["wal", "dump", ".", "--entries=-1"], "--entries"),
        ] {
            let line = rejection(arguments);
            assert!(line.contains(names) && !line.contains('\n'), "{arguments:?}: {line}");
            assert!(line.starts_with("raftyard: "), "{line}");
        }
    }

    #[test]
    fn a_typo_gets_a_suggestion() {
        for (arguments, meant) in [
            (&["bench", "--grups", "5"][..], "'--groups'"),
            (&["bnch"], "'bench'"),
            (&["bench", "--groups", "0"], "--help"),
            (&["bench", "--groups"], "--help"),
        ] {
            let line = rejection(arguments);
            assert!(line.contains(meant), "{arguments:?}: {line}");
        }
    }
}
