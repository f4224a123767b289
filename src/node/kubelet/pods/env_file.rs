//! Resolves `fileKeyRef`: environment variables from files in volumes.
//!
//! Files contain lines like `NAME='value'`. Values are literal and may contain line breaks.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use super::env::EnvError;
use crate::pods::expand::Budget;
use skiff_pod::spec::Container;
use skiff_pod::spec::container::FileKeyRef;
use skiff_volumes::{Mounted, subpath};

/// Maximum file size, since containers write these files.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The result of each reference; empty if the key is missing.
pub type Files = BTreeMap<FileKeyRef, Result<String, EnvError>>;

/// Resolves all references of `container`. Blocks on file I/O.
pub fn read(container: &Container, volumes: &Mounted) -> Files {
    let references = container.env.iter().filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
    let mut budget = Budget::for_environment();
    let mut resolve = |reference| {
        let value = look_up(reference, volumes)?;
        budget.spend(value.len())?;
        Ok(value)
    };
    references.map(|reference| (reference.clone(), resolve(reference))).collect()
}

fn look_up(reference: &FileKeyRef, volumes: &Mounted) -> Result<String, EnvError> {
    let volume = volumes.get(&reference.volume_name).filter(|volume| !volume.is_device);
    let volume = volume.ok_or_else(|| EnvError::NoFileVolume(reference.volume_name.clone()))?;
    let found = read_start(&volume.path, &reference.path)
        .and_then(|text| value(&text, &reference.key).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why)));
    found.map_err(|error| {
        tracing::warn!(volume = reference.volume_name, path = reference.path, %error, "cannot read an env file");
        EnvError::BadFile
    })
}

fn read_start(volume: &Path, path: &str) -> io::Result<String> {
    let mut content = Vec::new();
    subpath::open_file(volume, path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

/// The value of `key`; empty if it is missing. `Err` is a syntax error.
fn value(text: &str, key: &str) -> Result<String, String> {
    let blank = [' ', '\t'];
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let wrong = |why: &str| Err(format!("line {number}: {why}"));
        let line = line.trim_start_matches(blank);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((name, quoted)) = line.split_once('=') else { return wrong("missing '='") };
        if name.is_empty() || name.ends_with(blank) {
            return wrong("a name must stand right before '='");
        }
        if quoted.starts_with(blank) {
            // In a shell this would be an empty value followed by a command.
            if name == key {
                return Ok(String::new());
            }
            continue;
        }
        let Some(start) = quoted.strip_prefix('\'') else { return wrong("the value must be in single quotes") };
        let (mut value, mut rest) = (String::new(), start);
        let after = loop {
            if let Some((end, after)) = rest.split_once('\'') {
                value.push_str(end);
                break after;
            }
            value.push_str(rest);
            value.push('\n');
            let Some((next, _)) = lines.next() else { return wrong("the quote is not closed") };
            rest = next;
        };
        let after = after.trim_start_matches(blank);
        if !after.is_empty() && !after.starts_with('#') {
            return wrong("there is more behind the value");
        }
        if name == key {
            return Ok(value);
        }
    }
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_what_is_between_the_quotes() {
        let text = "# comment\n\n  A='1 $B' # one\nB= 'x'\nC='first\n  second'\nA='2'\n";
        let read = |key| value(text, key).unwrap();
        assert_eq!((read("A"), read("C")), ("1 $B".into(), "first\n  second".into()));
        assert_eq!((read("B"), read("D")), (String::new(), String::new()));
    }

    #[test]
    fn what_is_not_in_the_format_is_refused() {
        for text in ["A", "='1'", "A ='1'", "A=1", "A=\"1\"", "A='1", "A='1' 2"] {
            assert!(value(text, "B").is_err(), "{text}");
        }
        assert_eq!(value("A='1'\nrest", "A").unwrap(), "1", "the lines behind the key do not matter");
    }
}
