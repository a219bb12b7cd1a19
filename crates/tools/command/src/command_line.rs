//! Parses a command line with clap, and turns the result of the command into an exit status.

use std::process::ExitCode;

use clap::Parser;
use clap::error::{ContextKind, ErrorKind};

/// Reads a command line; where that ends the command, with help or with what is wrong, its exit status.
pub fn parse<T: Parser>(name: &str, arguments: &[String]) -> Result<T, ExitCode> {
    let words = std::iter::once(name).chain(arguments.iter().map(String::as_str));
    parse_as_go_does(words.collect()).map_err(|error| {
        let _ = error.print();
        u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
    })
}

/// Scripts for programs in Go write a switch as `--prefix=true` or `--prefix=false`, too.
pub fn parse_as_go_does<T: Parser>(mut words: Vec<&str>) -> Result<T, clap::Error> {
    loop {
        let error = match T::try_parse_from(&words) {
            Err(error) if error.kind() == ErrorKind::TooManyValues => error,
            outcome => return outcome,
        };
        let told = |what| error.get(what).map(ToString::to_string).unwrap_or_default();
        let (switch, value) = (told(ContextKind::InvalidArg), told(ContextKind::InvalidValue));
        let place = words.iter().position(|word| word.split_once('=') == Some((&switch, &value)));
        match (place, value.parse()) {
            (Some(place), Ok(true)) => words[place] = &words[place][..switch.len()],
            (Some(place), Ok(false)) => drop(words.remove(place)),
            _ => return Err(error),
        }
    }
}

/// Reads a command line and runs it. The exit status, once an error has been told.
pub fn command<T: Parser>(
    name: &str,
    arguments: &[String],
    run: impl FnOnce(T) -> anyhow::Result<ExitCode>,
) -> ExitCode {
    match parse(name, arguments).map(run) {
        Ok(Ok(status)) | Err(status) => status,
        Ok(Err(error)) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            eprintln!("Error: {}", crate::print::causes(&error));
            ExitCode::FAILURE
        }
    }
}

/// Who read the output has read enough.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}
