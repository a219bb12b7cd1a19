//! Parses a command line with clap, and turns the result of the command into an exit status.

use std::process::ExitCode;

use clap::Parser;
use clap::error::{ContextKind, ErrorKind};

/// Parses a command line. On a usage error or a help request, prints the message and returns the exit status
/// as the error.
pub fn parse<T: Parser>(name: &str, arguments: &[String]) -> Result<T, ExitCode> {
    let words = std::iter::once(name).chain(arguments.iter().map(String::as_str));
    parse_with_go_booleans(words.collect()).map_err(|error| {
        let _ = error.print();
        u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
    })
}

/// Parses `words`, also accepting boolean flags written as `--prefix=true` or `--prefix=false`, as Go
/// programs do.
pub fn parse_with_go_booleans<T: Parser>(mut words: Vec<&str>) -> Result<T, clap::Error> {
    loop {
        let error = match T::try_parse_from(&words) {
            Err(error) if error.kind() == ErrorKind::TooManyValues => error,
            result => return result,
        };
        let context_value = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
        let (switch, value) =
            (context_value(ContextKind::InvalidArg), context_value(ContextKind::InvalidValue));
        let index = words.iter().position(|word| word.split_once('=') == Some((&switch, &value)));
        match (index, value.parse()) {
            (Some(index), Ok(true)) => words[index] = &words[index][..switch.len()],
            (Some(index), Ok(false)) => drop(words.remove(index)),
            _ => return Err(error),
        }
    }
}

/// Parses a command line, runs the command, prints any error, and returns the exit status.
pub fn parse_and_run<T: Parser>(
    name: &str,
    arguments: &[String],
    run: impl FnOnce(T) -> anyhow::Result<ExitCode>,
) -> ExitCode {
    match parse(name, arguments).map(run) {
        Ok(Ok(status)) | Err(status) => status,
        Ok(Err(error)) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            eprintln!("Error: {}", crate::print::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the reader closed the output pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}
