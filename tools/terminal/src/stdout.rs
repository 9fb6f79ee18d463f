//! Writes to standard output. A reader that exits early, as in `| head -1`, is not treated as an error.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// Writes to standard output and flushes it.
///
/// # Errors
/// Returns any I/O error except a broken pipe.
pub fn print(text: &impl Display) -> io::Result<()> {
    print_to(io::stdout().lock(), text)
}

fn print_to(mut out: impl Write, text: &impl Display) -> io::Result<()> {
    match write!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Failing(ErrorKind);

    impl Write for Failing {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_broken_pipe_is_ignored_but_a_full_disk_is_an_error() {
        assert!(print_to(Failing(ErrorKind::BrokenPipe), &"words").is_ok());
        assert!(print_to(Failing(ErrorKind::StorageFull), &"words").is_err());
    }
}
