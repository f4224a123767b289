//! `kubectl cp`, with the container's `tar`. The container is not trusted: only its files and directories are extracted.

use std::io::{self, Read};
use std::path::{Component, Path};

use super::exec::exec;
use crate::prelude::*;
use crate::stream::Session;

pub const COMMANDS: &[Command] = &[Command {
    name: "cp",
    usage: "[[NAMESPACE/]POD:]SOURCE [[NAMESPACE/]POD:]DESTINATION",
    about: "Copy files to or from a container",
    flags: &[pods::CONTAINER, "--no-preserve  Do not keep owner and permissions in the container"],
    run,
}];

fn run(cx: &Context) -> Result<()> {
    let [source, destination] = cx.words.as_slice() else { bail!("source and destination are required") };
    let pod = |name: &str| {
        let (namespace, name) = name.split_once('/').unwrap_or((cx.namespace()?, name));
        Item::reference(&cx.resource("pods")?, namespace, name).fetch(cx)
    };
    match (source.split_once(':'), destination.split_once(':')) {
        (Some((name, path)), None) => download(cx, &pod(name)?, path, destination.as_ref()),
        (None, Some((name, path))) => upload(cx, &pod(name)?, source.as_ref(), or(path, ".")),
        (Some(_), Some(_)) => bail!("one of src or dest must be a local file specification"),
        (None, None) => bail!("one of src or dest must be a remote file specification"),
    }
}

fn upload(cx: &Context, pod: &Item, source: &Path, destination: &str) -> Result<()> {
    ensure!(source.exists(), "{} doesn't exist in local filesystem", source.display());
    let is_dir = exec(
        cx,
        pod,
        &["test", "-d", destination].map(String::from),
        Session { is_quiet: true, ..Session::standard(false, false) },
    )
    .is_ok();
    let source_text = source.to_string_lossy();
    let (dir, name) = if is_dir { (destination, split(&source_text).1) } else { split(destination) };
    let mut command = ["tar", "-xmf", "-", "-C", dir].map(String::from).to_vec();
    if cx.on("no-preserve") {
        command.extend(["--no-same-permissions".into(), "--no-same-owner".into()]);
    }
    let (reader, writer) = io::pipe()?;
    let (source, name) = (source.canonicalize()?, name.to_owned());
    #[expect(clippy::disallowed_methods, reason = "it ends with the command")]
    let packing = std::thread::spawn(move || {
        let mut archive = tar::Builder::new(writer);
        archive.follow_symlinks(false);
        // BusyBox's tar does not know sparse entries.
        archive.sparse(false);
        if source.is_dir() { archive.append_dir_all(name, source) } else { archive.append_path_with_name(source, name) }
    });
    exec(cx, pod, &command, Session { input: Some(Box::new(reader)), ..Session::standard(false, false) })?;
    packing.join().ok().context("packing failed")?.with_context(|| format!("cannot read {source_text}"))
}

fn download(cx: &Context, pod: &Item, source: &str, destination: &Path) -> Result<()> {
    ensure!(!source.is_empty(), "filepath can not be empty");
    let (dir, name) = split(source);
    let root = format!("./{name}");
    let command = ["tar", "-cf", "-", "-C", dir, &root].map(String::from);
    let (reader, writer) = io::pipe()?;
    let destination = destination.to_owned();
    #[expect(clippy::disallowed_methods, reason = "it ends with the command")]
    let unpacking = std::thread::spawn(move || unpack(reader, root.as_ref(), &destination));
    let sent = exec(cx, pod, &command, Session { output: Box::new(writer), ..Session::standard(false, false) });
    unpacking.join().ok().context("unpacking failed")?.and(sent)
}

/// The directory and the last component of a path.
fn split(path: &str) -> (&str, &str) {
    match path.trim_end_matches('/') {
        "" => ("/", "."),
        path => path.rsplit_once('/').map_or((".", path), |(dir, name)| (or(dir, "/"), name)),
    }
}

/// Extracts the entry `root` and those below it as `destination`.
fn unpack(reader: impl Read, root: &Path, destination: &Path) -> Result<()> {
    let mut archive = tar::Archive::new(reader);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (name, kind) = (Path::new(".").join(entry.path()?), entry.header().entry_type());
        let inner = name
            .strip_prefix(root)
            .ok()
            .filter(|inner| inner.components().all(|part| matches!(part, Component::Normal(_))));
        let path = match inner
            .ok_or_else(|| anyhow!("the container sent {name:?}, which is outside of the requested path"))?
        {
            inner if inner != Path::new("") => destination.join(inner),
            _ if kind.is_file() && destination.is_dir() => destination.join(root),
            _ => destination.to_owned(),
        };
        if kind.is_dir() {
            std::fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        } else if kind.is_file() {
            let copied = std::fs::create_dir_all(path.with_file_name(""))
                .and_then(|()| io::copy(&mut entry, &mut std::fs::File::create(&path)?));
            copied.with_context(|| format!("cannot write {}", path.display()))?;
        } else {
            eprintln!("warning: skipping {name:?}: it is a link or a special file");
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_below_the_requested_path_are_extracted() {
        let dir = tempfile::tempdir().unwrap();
        let extract = |name: &str, kind| {
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_cksum();
            unpack(&header.as_bytes()[..], "./data".as_ref(), &dir.path().join("out"))
        };
        extract("./data/file", tar::EntryType::Regular).unwrap();
        extract("./data/link", tar::EntryType::Symlink).unwrap();
        assert!(extract("./data/../beside", tar::EntryType::Regular).is_err());
        assert!(extract("./other", tar::EntryType::Regular).is_err());
        assert!(dir.path().join("out/file").is_file());
        assert_eq!([dir.path(), &dir.path().join("out")].map(|dir| dir.read_dir().unwrap().count()), [1, 1]);
    }
}
