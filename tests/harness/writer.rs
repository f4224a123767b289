//! A child process that writes to a store until it is killed, and a checker for its acknowledged writes.
//!
//! The child is the test binary itself. It prints the store's content after opening it, and then each acknowledged
//! write. Its log is truncated frequently.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};

use skiff_base::service::Scope;
use skiff_object::Key;
use skiff_store::{Action, Command, Expect, KeyRange, LogLimits, Options, Outcome, Payload, RingLimits, Store, Write};

const DIR: &str = "SKIFF_CRASH_DIR";
const WRITERS: u64 = 8;

/// The writes acknowledged so far.
#[derive(Default)]
pub struct Seen {
    values: BTreeMap<String, u64>,
    /// The values that the current process found on startup.
    opened: BTreeMap<String, u64>,
    pub revision: u64,
    pub acknowledged: u64,
}

impl Seen {
    pub fn line(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        match words[..] {
            ["begins"] => self.opened.clear(),
            ["has", key, _] => drop(self.opened.insert(key.to_owned(), number(2))),
            ["opened", _] => {
                assert!(
                    number(1) >= self.revision,
                    "opened at revision {}, but {} was acknowledged",
                    words[1],
                    self.revision
                );
                self.revision = number(1);
                for (key, value) in &self.values {
                    let found = self.opened.get(key).copied();
                    assert!(found >= Some(*value), "{key} was acknowledged as {value}, but is {found:?}");
                }
            }
            ["wrote", key, ..] => {
                self.values.insert(key.to_owned(), number(2));
                self.revision = self.revision.max(number(3));
                self.acknowledged += 1;
            }
            ["renewed", _] => self.revision = self.revision.max(number(1)),
            ["damaged", ..] => panic!("unexpected corruption: {line}"),
            _ => (), // output of the test harness
        }
    }
}

/// Starts the test `child` of this program, which has to call [`write_if_asked`].
pub fn start(child: &str, dir: &Path) -> Child {
    let mut process = Process::new(std::env::current_exe().expect("this program"));
    process.args(["--exact", child, "--nocapture"]).env(DIR, dir);
    process.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn().expect("a child")
}

/// Writes forever to the directory given to [`start`]. Does nothing in any other process.
pub fn write_if_asked() {
    let Ok(dir) = std::env::var(DIR) else { return };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(write_for_ever(dir.as_ref()));
}

async fn write_for_ever(dir: &Path) {
    let options = Options {
        log: LogLimits { bytes: 0, entries: 50 },
        history: RingLimits { events: 100, ..RingLimits::default() },
        ..Options::new(dir)
    };
    say("begins");
    let scope = Scope::root("crash");
    let store = Store::open(options, &scope).await.expect("a store");
    store.damages().borrow().iter().for_each(|damage| say(&format!("damaged {damage}")));
    let state = store.state();
    let mut had = BTreeMap::new();
    for object in state.range(&KeyRange::all()) {
        let tree: serde_json::Value = serde_json::from_slice(&object.bytes()).expect("JSON");
        let value = tree["v"].as_u64().expect("a value");
        say(&format!("has {} {value}", object.key()));
        had.insert(object.key().clone(), value);
    }
    say(&format!("opened {}", state.revision()));
    let writers = (0..WRITERS).map(|writer| write_one(&store, writer, &had));
    futures_util::future::join_all(writers).await;
}

/// Increments a key, and a volatile key on every fifth write.
async fn write_one(store: &Store, writer: u64, had: &BTreeMap<Key, u64>) {
    let key = Key::of("pods", "crash", &format!("writer-{writer}"));
    let first = had.get(&key).map_or(0, |value| value + 1);
    for value in first..u64::MAX {
        let revision = put(store, put_command(&key, value)).await;
        say(&format!("wrote {key} {value} {revision}"));
        if value % 5 == writer % 5 {
            let lease = Key::of("leases", "crash", &format!("writer-{writer}"));
            let revision = put(store, put_command(&lease, value).volatile()).await;
            say(&format!("renewed {revision}"));
        }
    }
}

fn put_command(key: &Key, value: u64) -> Command {
    let filler = "x".repeat(value as usize % 3_000);
    let json = format!(r#"{{"metadata":{{"resourceVersion":""}},"v":{value},"filler":"{filler}"}}"#);
    let payload = Payload::find(json).expect("resourceVersion placeholder");
    Command::new(vec![Write { key: key.clone(), expect: Expect::Any, action: Action::Put(payload) }])
}

async fn put(store: &Store, command: Command) -> u64 {
    match store.propose(command).await.expect("an outcome") {
        Outcome::Committed { revision, .. } => revision.0,
        other => panic!("{other:?}"),
    }
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).expect("the parent reads stdout");
}
