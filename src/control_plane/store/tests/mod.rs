//! Store tests and their command notation.
//!
//! A command is a line of writes joined with `&`: `create KEY VALUE`, `update KEY@REVISION VALUE`,
//! `put KEY VALUE`, `replace KEY VALUE`, `delete KEY@REVISION`, `remove KEY`. Keys are short for
//! `pods/KEY` where they have one slash.

mod behaviour;
mod chaos;
mod cluster;
mod damage;
mod durable;
mod etcd;
mod etcd_server;
mod etcd_space;
mod faults;
mod history;
mod model;
mod mvcc;
mod sealed;
mod space;
mod topics;

use std::time::Duration;

use tempfile::TempDir;

use super::*;
use skiff_object::{Key, Object};

fn key(text: &str) -> Key {
    Key::parse(text).unwrap_or_else(|| Key::parse(&format!("pods/{text}")).expect("a key"))
}

fn payload(value: &str) -> Payload {
    Payload::find(format!(r#"{{"metadata":{{"resourceVersion":""}},"v":"{value}"}}"#))
        .expect("resourceVersion placeholder")
}

fn command(line: &str) -> Command {
    Command::new(line.split('&').map(|write| parse_write(write.trim())).collect())
}

fn parse_write(text: &str) -> Write {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (name, revision) = words[1].split_once('@').unwrap_or((words[1], "0"));
    let revision = Expect::Revision(Revision(revision.parse().expect("a revision")));
    let put = || Action::Put(payload(words[2]));
    let (expect, action) = match words[0] {
        "create" => (Expect::Absent, put()),
        "update" => (revision, put()),
        "put" => (Expect::Any, put()),
        "replace" => (Expect::Present, put()),
        "delete" => (revision, Action::Delete),
        "remove" => (Expect::Any, Action::Delete),
        other => panic!("no such write: {other}"),
    };
    Write { key: key(name), expect, action }
}

/// Formats an object as `KEY@REVISION=VALUE`, after checking that its JSON has the same revision.
fn show(object: &Object) -> String {
    let tree: serde_json::Value = serde_json::from_slice(&object.bytes()).expect("JSON");
    assert_eq!(tree["metadata"]["resourceVersion"], object.revision().to_string());
    format!("{object:?}={}", tree["v"].as_str().expect("a value"))
}

fn show_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Committed { revision, objects } => {
            let objects: Vec<String> = objects.iter().map(|object| show(object)).collect();
            format!("{revision}: {}", objects.join(" "))
        }
        Outcome::Failed { index, current } => {
            format!("failed at {index}, found {}", current.as_ref().map_or("nothing".into(), |object| show(object)))
        }
        Outcome::Deposed { term } => format!("deposed in term {term}"),
    }
}

fn show_event(event: &Event) -> String {
    match event.kind() {
        EventKind::Put { object, previous: None } => format!("+{}", show(object)),
        EventKind::Put { object, previous: Some(previous) } => format!("{} -> {}", show(previous), show(object)),
        EventKind::Delete { object, previous } => format!("{} -> -{}", show(previous), show(object)),
    }
}

fn show_state(state: &State) -> String {
    let all = KeyRange::all();
    let objects: Vec<String> = state.range(&all).map(|object| show(object)).collect();
    format!("{}: {}", state.revision(), objects.join(" "))
}

/// A store in a temporary directory.
struct TestStore {
    dir: TempDir,
    options: Options,
    scope: Scope,
    store: Store,
}

impl TestStore {
    async fn new() -> Self {
        Self::with(|_| ()).await
    }

    async fn with(change: impl FnOnce(&mut Options)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut options = Options::new(dir.path().join("store"));
        change(&mut options);
        let scope = Scope::root("test");
        let store = Store::open(options.clone(), &scope).await.expect("a store");
        Self { dir, options, scope, store }
    }

    /// Stops the store gracefully and reopens it.
    async fn restart(self) -> Self {
        assert!(self.scope.stop(Duration::from_secs(30)).await);
        self.reopen().await
    }

    /// Simulates a crash by opening a copy of the running store's directory. Data not yet written is lost.
    async fn crash(self) -> Self {
        let left = tempfile::tempdir().expect("a directory");
        copy(self.dir.path(), left.path());
        assert!(self.scope.stop(Duration::from_secs(30)).await);
        let options = Options { dir: left.path().join("store"), ..self.options };
        let scope = Scope::root("test");
        let store = Store::open(options.clone(), &scope).await.expect("a store");
        Self { dir: left, options, scope, store }
    }

    async fn reopen(self) -> Self {
        let scope = Scope::root("test");
        let store = Store::open(self.options.clone(), &scope).await.expect("a store");
        Self { dir: self.dir, options: self.options, scope, store }
    }

    async fn run(&self, line: &str) -> String {
        self.try_run(line).await.expect("an outcome")
    }

    async fn try_run(&self, line: &str) -> Result<String, ProposeError> {
        self.store.propose(command(line)).await.map(|outcome| show_outcome(&outcome))
    }

    async fn renew(&self, line: &str) -> String {
        show_outcome(&self.store.propose(command(line).volatile()).await.expect("an outcome"))
    }

    fn shown(&self) -> String {
        show_state(&self.store.state())
    }
}

/// Copies the directory of a running store. Starts again if the store changes it meanwhile: no crash leaves a mix of two
/// states.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt;
    let attempt = || -> std::io::Result<bool> {
        let before = listing(from)?;
        for (path, len) in &before {
            let target = to.join(path.strip_prefix(from).expect("a path inside the directory"));
            if len.is_some() {
                std::fs::copy(path, target)?;
            } else {
                std::fs::create_dir_all(&target)?;
                std::fs::set_permissions(target, std::fs::Permissions::from_mode(0o700))?;
            }
        }
        Ok(listing(from)? == before)
    };
    for _ in 0..1_000 {
        match attempt() {
            Ok(true) => return,
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => panic!("{}: {error}", from.display()),
            _ => drop(std::fs::remove_dir_all(to)),
        }
    }
    panic!("{} keeps changing", from.display());
}

/// `path` and everything below it, parents first, with the lengths of files.
fn listing(path: &std::path::Path) -> std::io::Result<Vec<(std::path::PathBuf, Option<u64>)>> {
    let metadata = path.metadata()?;
    let mut found = vec![(path.to_owned(), metadata.is_file().then_some(metadata.len()))];
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            found.extend(listing(&entry?.path())?);
        }
    }
    Ok(found)
}
