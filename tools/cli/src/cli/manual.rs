//! Shell completions and man pages, made from the definition of the command line.

use clap::Command;
use clap_complete::Shell;
use raftyard_terminal::stdout::print;
use std::io;
use std::path::Path;

pub(super) fn completions(mut program: Command, shell: Shell) -> io::Result<()> {
    // Buffer the script, because the generator panics on a broken pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "raftyard", &mut script);
    print(&String::from_utf8_lossy(&script))
}

/// Writes the pages of all commands into a directory, or prints the first one.
pub(super) fn man(program: Command, directory: Option<&Path>) -> io::Result<()> {
    let Some(directory) = directory else {
        let mut page = Vec::new();
        clap_mangen::Man::new(program.disable_help_subcommand(true)).render(&mut page)?;
        return print(&String::from_utf8_lossy(&page));
    };
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(program, directory))
        .map_err(|error| io::Error::other(format!("cannot write to {directory:?}: {error}; specify another directory")))
}
