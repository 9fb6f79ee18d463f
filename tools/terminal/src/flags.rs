//! Applies the common notation of [values](crate::value) and [paths](crate::path) to the flags of all commands, so that
//! a new flag cannot forget it.

use crate::{path, print_warning, value};
use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, Parser};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// Parses a command line.
pub fn parse<T: Parser>(arguments: &[OsString]) -> Result<T, clap::Error> {
    let mut command = with_all_flags(T::command(), |flag| {
        let takes_values = flag.get_action().takes_values();
        flag.ignore_case(takes_values)
    });
    // Only a rejected value loses its quotes and whitespace, so a password or a label never changes.
    let mut arguments = arguments.to_vec();
    let rejection = |arguments: &[OsString]| command.clone().try_get_matches_from(arguments).err();
    while let Some(error) = rejection(&arguments) {
        let Some(rejected) = error.get(ContextKind::InvalidValue).map(ToString::to_string) else { return Err(error) };
        let mut attempts = (0..arguments.len()).map(|index| {
            let mut attempt = arguments.clone();
            attempt[index] = clean(&arguments[index], &rejected);
            attempt
        });
        let helps =
            |attempt: &Vec<OsString>| rejection(attempt).is_none_or(|next| next.to_string() != error.to_string());
        arguments = attempts.find(helps).ok_or(error)?;
    }
    command = with_all_flags(command, |flag| {
        let is_path = flag.get_value_parser().type_id() == ValueParser::path_buf().type_id();
        if is_path { flag.value_parser(PathParser) } else { flag }
    });
    T::from_arg_matches(&command.try_get_matches_from(arguments)?)
}

fn with_all_flags(command: Command, change: fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|command| with_all_flags(command, change))
}

/// Normalizes an argument if its value, or an entry of its list, is the rejected text. A changed argument is shorter.
fn clean(argument: &OsStr, rejected: &str) -> OsString {
    let text = argument.to_str().unwrap_or_default();
    let (flag, list) = text.split_at(text.find('=').filter(|_| text.starts_with("--")).map_or(0, |at| at + 1));
    let cleaned = Vec::from_iter(value::entries(list)).join(",");
    match list.split(',').any(|entry| entry == rejected) && cleaned.len() < list.len() {
        true => format!("{flag}{cleaned}").into(),
        false => argument.to_owned(),
    }
}

#[derive(Clone)]
struct PathParser;

impl TypedValueParser for PathParser {
    type Value = PathBuf;

    fn parse_ref(&self, command: &Command, flag: Option<&Arg>, value: &OsStr) -> Result<PathBuf, clap::Error> {
        let Some(text) = value.to_str() else { return Ok(value.into()) };
        let name = flag.map(ToString::to_string).unwrap_or_default();
        // The error does not show the value, which may be a password that was given instead of its file.
        let invalid = |allowed| clap::Error::raw(ErrorKind::ValueValidation, format!("{name}: expected {allowed}"));
        let path = path::resolve(text, |warning| print_warning(&name, &warning)).map_err(invalid)?;
        PathBufValueParser::new().parse_ref(command, flag, path.as_os_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[arg(long)]
        password: String,
        #[arg(long, value_delimiter = ',')]
        nodes: Vec<u8>,
    }

    #[test]
    fn only_a_rejected_value_is_normalized() {
        let both = |text: &str| parse::<Flags>(&["a", "--password", text, &format!("--nodes={text}")].map(Into::into));
        for text in ["'1,2'", "1, 2\r", "1,2,", "\"1\",\"2\""] {
            let Flags { password, nodes } = both(text).expect(text);
            assert_eq!((password.as_str(), nodes), (text, vec![1, 2]));
        }
        both("'1,x'").expect_err("not a number");
    }
}
