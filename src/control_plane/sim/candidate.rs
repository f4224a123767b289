//! A candidate of a leader election, which decides as the client libraries do.

use std::sync::Arc;
use std::time::Duration;

use super::check::elections::{self, Claim, Version};
use super::check::history::Fault;
use super::client::ask;
use super::clock::SimClock;
use super::net::{ServerHandle, SimNet};
use super::rng::SimRng;
use skiff_base::clock::Clock;
use skiff_object::kind::NODE_LEASE_NAMESPACE;
use skiff_object::tree::json;
use skiff_object::{Key, ObjectRef, Timestamp, Tree, TreePath};
use skiff_store::{Command, Outcome, Payload};

pub const DURATION_SECS: i64 = 6;
const DURATION_NANOS: i128 = DURATION_SECS as i128 * 1_000_000_000;
/// The duration in a released lease.
const RELEASED_SECS: i64 = 1;

/// How a candidate tells that another's lease has run out.
#[derive(Clone, Copy, Debug)]
pub enum Trust {
    /// `renewTime` plus the duration has passed.
    RenewTime,
    /// The record is the one that it first saw a duration ago, as in client-go.
    OwnClock,
}

pub struct Candidate {
    pub claims: Vec<Claim>,
    name: String,
    key: Key,
    trust: Trust,
    /// Shared by the candidates, and never wrong: those that trust `renewTime` depend on that.
    clock: Arc<SimClock>,
    /// The newest record that it knows, and since when it knows that `spec`.
    observed: Option<(ObjectRef, i128)>,
    versions: Vec<Version>,
}

impl Candidate {
    pub fn new(name: &str, namespace: &str, trust: Trust, clock: &Arc<SimClock>) -> Self {
        Self {
            claims: Vec::new(),
            name: name.into(),
            key: Key::of("leases.coordination.k8s.io", namespace, "election"),
            trust,
            clock: clock.clone(),
            observed: None,
            versions: Vec::new(),
        }
    }

    /// Runs for ever. At times it releases the lease or stalls for longer than it lasts, so that holders change.
    pub async fn run(&mut self, net: SimNet, ids: &[u64], rng: SimRng) {
        loop {
            // A deposed leader that does not know it is among them.
            let leaders: Vec<ServerHandle> =
                ids.iter().filter_map(|id| net.home(*id)).filter(|home| home.store.decides()).collect();
            if let Some(home) = rng.pick(&leaders) {
                if self.is_holder() && rng.percent(3) {
                    self.release(home).await;
                } else {
                    self.acquire_or_renew(home).await;
                }
            }
            let pause_ms = if rng.percent(5) { rng.within(4_000..15_000) } else { rng.within(200..1_500) };
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// One attempt. Returns whether it holds the lease afterwards.
    pub(crate) async fn acquire_or_renew(&mut self, home: &ServerHandle) -> bool {
        // A holder first tries the revision that it knows.
        if self.is_holder() && self.claim(home).await {
            return true;
        }
        self.read(home).await && (self.is_holder() || self.is_vacant()) && self.claim(home).await
    }

    /// Stops acting and clears the holder, as client-go's `ReleaseOnCancel` does. Returns whether it was cleared.
    pub async fn release(&mut self, home: &ServerHandle) -> bool {
        let now = self.now();
        for claim in &mut self.claims {
            claim.until = claim.until.min(now);
        }
        self.read(home).await && self.is_holder() && self.write(home, "", RELEASED_SECS).await
    }

    /// Returns whether the server answered.
    async fn read(&mut self, home: &ServerHandle) -> bool {
        let key = self.key.clone();
        let read = ask(home, move |store| async move {
            let confirmed = store.read_barrier().await;
            confirmed.ok().map(|()| store.state().get(&key).cloned())
        });
        match read.await.flatten() {
            Some(Some(lease)) => self.observe(lease),
            Some(None) => self.observed = None,
            None => return false,
        }
        true
    }

    async fn claim(&mut self, home: &ServerHandle) -> bool {
        let holder = self.name.clone();
        let until = self.now() + DURATION_NANOS;
        let is_written = self.write(home, &holder, DURATION_SECS).await;
        if is_written {
            let from = self.now();
            self.claims.push(Claim { holder, from, until });
        }
        is_written
    }

    async fn write(&mut self, home: &ServerHandle, holder: &str, duration_secs: i64) -> bool {
        let time = Timestamp::from_nanos(self.now()).micros();
        let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": duration_secs, "renewTime": time});
        // The simulator's watchers expect `v` in every object.
        let lease = json!({"metadata": {"resourceVersion": ""}, "spec": spec, "v": "1"});
        let payload = Payload::find(lease.to_string()).expect("resourceVersion placeholder");
        let mut command = match &self.observed {
            Some((old, _)) => Command::update(self.key.clone(), old.revision(), payload),
            None => Command::create(self.key.clone(), payload),
        };
        // Renewals of node leases are volatile and unguarded: an election there shows what the guard prevents.
        command.volatile = self.key.namespace() == NODE_LEASE_NAMESPACE && self.is_holder();

        let outcome = ask(home, move |store| async move { store.propose(command).await }).await;
        let Some(Ok(Outcome::Committed { objects, .. })) = outcome else { return false };
        self.observe(objects[0].clone());
        true
    }

    fn observe(&mut self, lease: ObjectRef) {
        let record = lease.tree();
        self.versions.push(Version { revision: lease.revision().0, record: record.to_string() });
        let since = match &self.observed {
            Some((old, since)) if old.tree().at("spec") == record.at("spec") => *since,
            _ => self.now(),
        };
        self.observed = Some((lease, since));
    }

    fn is_holder(&self) -> bool {
        self.observed.as_ref().is_some_and(|(lease, _)| lease.tree().text("spec.holderIdentity") == self.name)
    }

    fn is_vacant(&self) -> bool {
        let Some((lease, since)) = &self.observed else { return true };
        let renewed = match self.trust {
            Trust::RenewTime => renew_nanos(&lease.tree()),
            Trust::OwnClock => *since,
        };
        lease.tree().text("spec.holderIdentity").is_empty() || renewed + DURATION_NANOS <= self.now()
    }

    /// In nanoseconds, with the precision of `renewTime`.
    fn now(&self) -> i128 {
        self.clock.wall_nanos() / 1_000 * 1_000
    }
}

/// Checks everything that the candidates of one election saw.
pub fn judge(candidates: &[Candidate]) -> Result<(), Fault> {
    let versions: Vec<Version> = candidates.iter().flat_map(|candidate| candidate.versions.clone()).collect();
    let claims: Vec<Claim> = candidates.iter().flat_map(|candidate| candidate.claims.clone()).collect();
    elections::unique(&versions)?;
    elections::exclusive(&claims)
}

fn renew_nanos(lease: &Tree) -> i128 {
    Timestamp::parse(lease.text("spec.renewTime")).expect("candidates write valid times").as_nanos()
}
