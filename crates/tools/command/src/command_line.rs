//! Parses a command line with clap, and turns the result of the command into an exit status.

use std::process::ExitCode;

use clap::Parser;
use clap::error::{ContextKind, ErrorKind};
use quorate_admin_wire::{AdminError, ErrorBody, ErrorCode};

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
///
/// An error that contains an [`AdminError`] determines the exit status by its code. Any other gives 1.
pub fn parse_and_run<T: Parser>(
    name: &str,
    arguments: &[String],
    run: impl FnOnce(T) -> anyhow::Result<ExitCode>,
) -> ExitCode {
    match parse(name, arguments).map(run) {
        Ok(Ok(status)) | Err(status) => status,
        Ok(Err(error)) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            let mut flags = arguments.iter().take_while(|argument| *argument != "--");
            report_error(&error, flags.any(|flag| flag == "--json" || flag == "--json=true"))
        }
    }
}

/// Returns the code of the first [`AdminError`] among `error` and its causes.
#[must_use]
pub fn error_code(error: &anyhow::Error) -> ErrorCode {
    let coded = error.downcast_ref::<AdminError>();
    let coded = coded.or_else(|| error.chain().find_map(|cause| cause.downcast_ref()));
    coded.map_or(ErrorCode::Failed, |error| error.code)
}

/// Prints an error and its code to standard error, and returns the exit status for that code.
pub fn report_error(error: &anyhow::Error, as_json: bool) -> ExitCode {
    let (code, message) = (error_code(error), crate::print::error_chain(error));
    if as_json {
        eprintln!("{}", serde_json::json!(ErrorBody { error: code.error(message) }));
    } else if code == ErrorCode::Failed {
        eprintln!("Error: {message}");
    } else {
        eprintln!("Error: {message} [{}]", code.name());
    }
    ExitCode::from(code.exit_status())
}

/// Returns whether the reader closed the output pipe.
#[must_use]
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}
