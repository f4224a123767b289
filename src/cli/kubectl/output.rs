//! Standard output. Unlike `print!`, a closed pipe ends the process quietly, as in `kubectl get pods | head`.

use std::io::{ErrorKind, Write};

/// What a shell reports for a process that SIGPIPE ended.
const BROKEN_PIPE: i32 = 141;

macro_rules! outln {
    ($($format:tt)*) => { $crate::output::line(format_args!($($format)*)) };
}

pub fn line(text: std::fmt::Arguments<'_>) {
    write(format!("{text}\n"));
}

pub fn write(bytes: impl AsRef<[u8]>) {
    let mut stdout = std::io::stdout().lock();
    let Err(error) = stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush()) else { return };
    if error.kind() == ErrorKind::BrokenPipe {
        std::process::exit(BROKEN_PIPE);
    }
    eprintln!("error: cannot write to standard output: {error}");
    std::process::exit(1);
}

/// Makes control characters visible, so that text from the cluster cannot control the terminal.
pub fn escape(text: &str) -> String {
    let text = text.replace('\x1b', "^[").replace('\r', "\\r");
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "\u{fffd}")
}
