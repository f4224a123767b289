//! Where output goes, as containerd writes it into the name of the standard output.

use std::path::PathBuf;

use crate::error::{Error, Result};

#[derive(Debug, PartialEq)]
pub enum Destination {
    /// Each output has a FIFO or an existing file of its own.
    Paths,
    /// `file://`: both are appended to it.
    File(PathBuf),
    /// `binary://` and `binary-v2://`.
    Logger(Program),
}

#[derive(Debug, PartialEq)]
pub struct Program {
    pub path: String,
    pub arguments: Vec<String>,
    /// Version 2 writes a byte when it is ready. Version 1 may just close the pipe, as a crash would.
    pub confirms_readiness: bool,
}

impl Destination {
    pub fn parse(stdout: &str) -> Result<Destination> {
        let uri = stdout.split_once(':').filter(|(scheme, _)| !scheme.contains('/'));
        let Some((scheme, rest)) = uri else { return Ok(Destination::Paths) };
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let path = match location.strip_prefix("//") {
            Some(host_and_path) => host_and_path.find('/').map_or("", |start| &host_and_path[start..]),
            None => location,
        };

        let path = unescape(path)?;
        match scheme {
            "file" => Ok(Destination::File(path.into())),
            "binary" | "binary-v2" => {
                let confirms_readiness = scheme == "binary-v2";
                Ok(Destination::Logger(Program { path, arguments: arguments(query)?, confirms_readiness }))
            }
            _ => Err(Error::InvalidArgument(format!("unknown STDIO scheme {scheme}"))),
        }
    }
}

/// Each key and its value, even an empty one.
fn arguments(query: &str) -> Result<Vec<String>> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.flat_map(<[&str; 2]>::from).map(|word| unescape(&word.replace('+', " "))).collect()
}

fn unescape(text: &str) -> Result<String> {
    let malformed = || Error::InvalidArgument(format!("malformed escape in {text:?}"));
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(malformed)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| malformed())?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| malformed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_files_and_loggers_are_told_apart() {
        assert_eq!(Destination::parse(""), Ok(Destination::Paths));
        assert_eq!(Destination::parse("/run/a:b/50%"), Ok(Destination::Paths));
        assert_eq!(Destination::parse("file:///var/a%20b+c"), Ok(Destination::File("/var/a b+c".into())));

        let arguments = ["-c", "a b&", "flag", ""].map(String::from).into();
        let logger = Program { path: "/bin/sh".into(), arguments, confirms_readiness: true };
        assert_eq!(Destination::parse("binary-v2:///bin/sh?-c=a+b%26&flag"), Ok(Destination::Logger(logger)));
    }

    #[test]
    fn bad_names_are_refused() {
        for name in ["http://host/a", "file:///a%2", "file:///a%zz", "file:///%ff"] {
            assert!(Destination::parse(name).is_err(), "{name}");
        }
    }
}
