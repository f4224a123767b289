//! Reads the entries and the files of a snapshot as streams, without restoring them. Takes no lock.

use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::process::{self, Invocation, Operation};
use crate::{DATA, Error, Repository, Snapshot, checked_id, words};
use skiff_base::service::Scope;
use skiff_object::Timestamp;

/// A path has at most 4,096 bytes, and JSON may need six for each. The snapshot's own line is shorter.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// A file, a directory or a symbolic link in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the volume, and empty for the volume itself. restic replaces the bytes that are not UTF-8.
    pub path: PathBuf,
    pub kind: EntryKind,
    /// This is 0 for anything but a file.
    pub bytes: u64,
    pub modified: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    File,
    Directory,
    Link,
}

/// A line of `restic ls --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    #[serde(rename = "type")]
    kind: String,
    path: PathBuf,
    size: u64,
    mtime: String,
}

impl Repository {
    /// Calls `visit` on a thread for each entry, and returns the `state` afterwards. Pipes and devices are left out.
    pub async fn visit_entries<T: Send + 'static>(
        &self,
        snapshot: &Snapshot,
        mut state: T,
        visit: fn(&mut T, Entry) -> io::Result<()>,
    ) -> Result<T, Error> {
        let arguments = words(&["ls", "--json", "--no-lock", checked_id(&snapshot.id)?]);
        self.stream(arguments, move |output| read_entries(output, |entry| visit(&mut state, entry)).map(|()| state))
            .await
    }

    /// Passes the content of the file at `path`, which is that of an [`Entry`], to `read` on a thread.
    pub async fn read_file<T: Send + 'static>(
        &self,
        snapshot: &Snapshot,
        path: &Path,
        read: impl FnOnce(&mut dyn BufRead) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = format!("{DATA}/{}", path.display());
        self.stream(words(&["dump", "--no-lock", checked_id(&snapshot.id)?, &path]), read).await
    }

    async fn stream<T: Send + 'static>(
        &self,
        arguments: Vec<String>,
        read: impl FnOnce(&mut dyn BufRead) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (reader, writer) = io::pipe().map_err(Error::io("make a pipe"))?;
        let reading = Scope::blocking(move || {
            let mut reader = BufReader::new(reader);
            let result = read(&mut reader);
            // Only restic's exit code tells whether the output was complete, and a closed pipe would end it.
            io::copy(&mut reader, &mut io::sink()).and(result)
        });

        let invocation = Invocation { output: Some(writer), ..Invocation::new(Operation::Manage, arguments) };
        let (finished, result) = tokio::join!(process::run(self, invocation, &|_| ()), reading);
        finished?;
        result.map_err(Error::io("go through the backup's files"))
    }
}

/// Fails without the volume's own entry, because restic lists nothing for a snapshot that is gone, and succeeds.
fn read_entries(output: &mut dyn BufRead, mut visit: impl FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
    let mut has_volume = false;
    let mut line = Vec::new();
    while (&mut *output).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        if let Some(entry) = entry_of(serde_json::from_slice(&line)?)? {
            has_volume |= entry.path.as_os_str().is_empty();
            visit(entry)?;
        }
        line.clear();
    }
    if has_volume { Ok(()) } else { Err(io::Error::other("restic lists no volume")) }
}

fn entry_of(line: Line) -> io::Result<Option<Entry>> {
    let kind = match line.kind.as_str() {
        "file" => EntryKind::File,
        "dir" => EntryKind::Directory,
        "symlink" => EntryKind::Link,
        _ => return Ok(None),
    };
    let path = line.path.strip_prefix(DATA).map_err(io::Error::other)?.to_owned();
    let modified = Timestamp::parse(&line.mtime).ok_or_else(|| io::Error::other("restic lists an invalid time"))?;
    let bytes = if kind == EntryKind::File { line.size } else { 0 };
    Ok(Some(Entry { path, kind, bytes, modified }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(text: &str) -> io::Result<String> {
        let mut shown = String::new();
        read_entries(&mut text.as_bytes(), |entry| {
            shown += &format!("{:?} {:?} {} {};", entry.path, entry.kind, entry.bytes, entry.modified.as_nanos());
            Ok(())
        })?;
        Ok(shown)
    }

    #[test]
    fn a_list_has_the_volume_and_times_in_nanoseconds() {
        let snapshot = r#"{"time":"2027-01-08T13:15:08Z","paths":["/data"],"id":"39","struct_type":"snapshot"}"#;
        let nodes = r#"{"name":"data","type":"dir","path":"/data","mtime":"1970-01-01T00:00:01Z","struct_type":"node"}
            {"name":"p","type":"fifo","path":"/data/p","mtime":"1970-01-01T00:00:01Z","struct_type":"node"}
            {"name":"f","type":"file","path":"/data/f","size":3,"mtime":"1970-01-01T00:00:00.000000007Z"}"#;

        assert_eq!(listed(&format!("{snapshot}\n{nodes}\n")).unwrap(), r#""" Directory 0 1000000000;"f" File 3 7;"#);
        assert!(listed(snapshot).is_err() && listed("").is_err() && listed(&nodes[..nodes.len() - 9]).is_err());
    }
}
