//! Commands that run to their end.

use std::io::Write;
use std::process::{Command, Output, Stdio};

/// The standard output of a command that must succeed, without white space at its end.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    match outcome(&output(command, None)) {
        Ok(printed) => printed,
        Err(printed) => panic!("{command:?}\n{printed}"),
    }
}

/// Runs a command with `input` on its standard input.
pub fn output(command: &mut Command, input: Option<&str>) -> Output {
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    command.stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
    if let Some(input) = input {
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    }
    child.wait_with_output().unwrap()
}

/// What [`run`] returns, or all that a failed command printed.
pub fn outcome(output: &Output) -> Result<String, String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned()),
        false => Err(printed(output)),
    }
}

/// The standard output, then the standard error.
pub fn printed(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
