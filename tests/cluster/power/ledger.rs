//! Records acknowledged writes and checks that they survive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skiff_base::service::Scope;
use skiff_client::{Client, DeleteOptions};
use skiff_harness::wait;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::tree::json;
use skiff_object::{Key, Options, Reason, Tree};

use super::READY_MAX;

const PATIENCE: Duration = Duration::from_secs(8);
/// Delay after a failed request.
const PAUSE: Duration = Duration::from_millis(20);
const BARRIER: &str = "barrier";
/// Objects beyond this number are deleted, to keep checks fast.
const OBJECTS_MAX: usize = 300;

/// The last acknowledged and the last attempted value of an object.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    acknowledged: Option<u64>,
    tried: Option<u64>,
    is_deleted: Deleted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Deleted {
    #[default]
    No,
    Perhaps,
    Yes,
}

#[derive(Default)]
struct Book {
    known: BTreeMap<String, Known>,
    acknowledged: u64,
    checks: u64,
}

/// A shared handle to the recorded writes.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<Book>>);

impl Ledger {
    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.lock().acknowledged
    }

    pub fn checks(&self) -> u64 {
        self.lock().checks
    }

    /// Checks that every object has its acknowledged value or a later attempted one, and that deleted objects are gone.
    /// Must not run concurrently with writes.
    pub async fn check(&self, client: &Client) {
        // A server refuses to read during an election, which a busy machine can cause at any time.
        let read = async || client.list(&CONFIG_MAP, "default", Options::default()).await.map_err(|it| it.to_string());
        let list = wait::DEFAULT.until_ok("a list", read).await;
        let number = |tree: Tree| tree["data"]["v"].as_str()?.parse::<u64>().ok();
        let items = list.items.iter();
        let there: BTreeMap<String, u64> =
            items.filter_map(|it| Some((it.key().name().to_owned(), number(it.tree())?))).collect();
        let mut book = self.lock();
        book.checks += 1;
        let unknown: BTreeSet<&String> =
            there.keys().filter(|name| *name != BARRIER && !book.known.contains_key(*name)).collect();
        assert!(unknown.is_empty(), "deleted objects reappeared: {unknown:?}");
        book.known.retain(|name, known| {
            let found = there.get(name).copied();
            let is_right = match known.is_deleted {
                Deleted::Yes => found.is_none(),
                Deleted::Perhaps if found.is_none() => true,
                Deleted::Perhaps | Deleted::No => found >= known.acknowledged && found <= known.tried,
            };
            assert!(is_right, "{name} is {found:?} after {known:?}");
            *known = Known { acknowledged: found, tried: found, is_deleted: Deleted::No }; // must persist
            found.is_some()
        });
    }

    fn told<T, E>(&self, name: &str, answer: &Answer<T, E>, note: impl Fn(&mut Known)) -> bool {
        let Ok(Ok(_)) = answer else { return false };
        let mut book = self.lock();
        book.acknowledged += 1;
        book.known.get_mut(name).is_some_and(|known| {
            note(known);
            true
        })
    }

    /// Creates objects and updates each a few times, rotating over the servers, until stopped.
    pub async fn write(self, clients: Vec<Client>, writer: usize, round: u64, stop: Scope) {
        for n in 0.. {
            let name = format!("w{writer}-{round}-{n}");
            let client = &clients[(writer + n) % clients.len()];
            for number in 0..4u64 {
                if stop.is_stopping() {
                    return;
                }
                self.lock().known.entry(name.clone()).or_default().tried = Some(number);
                let object = config_map(&name, number, (n * 131 + writer * 977) % 6_000);
                let writing = async {
                    match number {
                        0 => client.create(&CONFIG_MAP, object).await,
                        _ => client.update(&CONFIG_MAP, object).await,
                    }
                };
                let answer = tokio::time::timeout(PATIENCE, writing).await;
                if !self.told(&name, &answer, |known| known.acknowledged = Some(number)) {
                    tokio::time::sleep(PAUSE).await;
                    break;
                }
            }
        }
    }

    /// Waits until no earlier request to any server can still take effect.
    pub async fn barrier(&self, clients: &[Client]) {
        for client in clients {
            let deadline = tokio::time::Instant::now() + READY_MAX;
            let object = || config_map(BARRIER, 0, 0);
            while let Err(error) = client.update(&CONFIG_MAP, object()).await {
                assert!(tokio::time::Instant::now() < deadline, "writes keep failing: {error}");
                if error.reason == Reason::NotFound {
                    let _ = client.create(&CONFIG_MAP, object()).await; // the loop retries
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Deletes the oldest objects of earlier rounds that exceed `OBJECTS_MAX`.
    pub async fn tidy(self, client: Client, round: u64, stop: Scope) {
        let is_older =
            |name: &str| name.split('-').nth(1).and_then(|it| it.parse().ok()).is_some_and(|it: u64| it < round);
        let mut names: Vec<String> = self.lock().known.keys().filter(|name| is_older(name)).cloned().collect();
        names.sort_by_key(|name| name.split('-').nth(1).and_then(|round| round.parse::<u64>().ok()));
        let superfluous = names.len().saturating_sub(OBJECTS_MAX);
        for name in names.into_iter().take(superfluous) {
            if stop.is_stopping() {
                return;
            }
            self.lock().known.entry(name.clone()).or_default().is_deleted = Deleted::Perhaps;
            let key = Key::new(&CONFIG_MAP.resource(), "default", &name);
            let answer =
                tokio::time::timeout(PATIENCE, client.delete(&CONFIG_MAP, &key, &DeleteOptions::default())).await;
            if !self.told(&name, &answer, |known| known.is_deleted = Deleted::Yes) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

type Answer<T, E> = Result<Result<T, E>, tokio::time::error::Elapsed>;

fn config_map(name: &str, number: u64, filling: usize) -> Tree {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"},
        "data": {"v": number.to_string(), "filling": "x".repeat(filling)},
    })
}
