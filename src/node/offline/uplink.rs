//! The backend of an agent: asks the servers for what its copy lacks, and answers from the copy without them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};

use super::collection::Collection;
use super::copy::{Copy, Watching};
use super::journal::Storage;
use super::link::Link;
use super::{needs, prefetch};
use skiff_base::service::Scope;
use skiff_client::outage::is_outage;
use skiff_client::{Backend, Client, WatchStream, target};
use skiff_object::kind::{CONFIG_MAP, NODE, SECRET};
use skiff_object::node_sync::{QUIET, SYNC};
use skiff_object::view::Pod;
use skiff_object::{Answer, Body, Call, Event, Object, Options, Reason, Reply, Revision, Status, User, Verb};

/// A watch is authorized again after this time.
const WATCH_SECS: i64 = 6 * 3_600;
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(10);

pub struct Setup {
    pub servers: Arc<dyn Backend>,
    pub node: String,
    pub user: Arc<User>,
    /// `None` keeps the copy only in memory.
    pub storage: Option<Storage>,
    /// No server has answered the request to join.
    pub starts_offline: bool,
    pub heartbeat_interval: Duration,
}

pub struct Uplink {
    servers: Arc<dyn Backend>,
    link: Arc<Link>,
    copy: Arc<Copy>,
    /// The collections whose last list a watch cannot continue. One from the copy may be of a cluster that has been
    /// restored since.
    listed: Mutex<BTreeMap<String, Listed>>,
    /// Added to a reflector's pause before it asks again for a resource that is not served.
    absent_pause: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    FromCopy,
    NotServed,
}

impl Uplink {
    pub fn start(scope: &Scope, setup: Setup) -> Arc<Self> {
        let Setup { servers, node, user, storage, starts_offline, heartbeat_interval } = setup;
        let link = Arc::new(Link::new(starts_offline));
        let copy = Copy::open(&node, storage);
        scope.supervise_to_end("offline copy", (copy.clone(), link.clone(), scope.clone()), |(copy, link, scope)| {
            Box::pin(copy.run(link, scope))
        });

        let options = Options { other: vec![(QUIET.into(), "1".into())], ..Options::default() };
        let target = target(&NODE, "", &node, "");
        let probe = Call {
            user: user.clone(),
            verb: Verb::Get,
            target,
            options,
            body: Body::None,
            user_agent: "skiff-agent".into(),
        };
        let pause_max = PROBE_PAUSE_MAX.max(heartbeat_interval / 2);
        scope.supervise_with(
            "uplink",
            (link.clone(), servers.clone(), probe, pause_max),
            |(link, servers, probe, pause)| {
                let servers = &*servers;
                let probe = &*probe;
                Box::pin(link.run(move || servers.call(probe.clone()).map(|answer| answer.map(drop)), *pause))
            },
        );

        let absent_pause = 5 * heartbeat_interval.saturating_sub(PROBE_PAUSE_MAX);
        let uplink = Arc::new(Self { servers, link, copy, listed: Mutex::default(), absent_pause });
        let client = Client::new(uplink.clone(), user, "skiff-agent");
        scope.supervise_with("offline prefetch", (uplink.clone(), client), |(uplink, client)| {
            Box::pin(prefetch::run(&uplink.copy, &uplink.link, client))
        });
        uplink
    }

    async fn ask(&self, call: Call) -> Result<Answer, Status> {
        // The lease of fail-over could run out between two probes.
        if self.link.is_down() && !skiff_failover::lease::is_urgent(&call) {
            return Err(Status::new(Reason::ServiceUnavailable, "no server answers"));
        }
        self.servers.call(call).await.inspect_err(|status| self.link.observe(status))
    }

    /// Brings a collection up to date with a list.
    async fn refresh(&self, name: &str, mut call: Call) -> Result<Collection, Status> {
        call.options.other.push((SYNC.0.into(), SYNC.1.into()));
        let mut known = self.copy.get(name);
        let collection = loop {
            let mut call = call.clone();
            call.options.other.extend(known.iter().flat_map(Collection::summary));
            let Reply::List(list) = self.ask(call).await?.reply else {
                return Err(Status::internal("unexpected response: the server did not return a list"));
            };
            let Some(known) = known.take() else { break Collection::of(list.revision, list.items) };
            if let Some(collection) = known.updated(list) {
                break collection;
            }
        };
        self.copy.replace(name, collection.clone());
        Ok(collection)
    }

    async fn list(&self, name: String, call: Call) -> Result<Reply, Status> {
        let watching = self.copy.watch(name);
        let name = &watching.name;
        let absent = Status::new(Reason::NotFound, "the server could not find the requested resource");
        if self.listed().get(name) == Some(&Listed::NotServed) {
            tokio::time::sleep(self.absent_pause).await;
        }
        let collection = match self.refresh(name, call).await {
            Ok(collection) => {
                self.listed().remove(name);
                collection
            }
            Err(status) if is_outage(&status) => {
                let collection = self.copy.get(name).ok_or(status)?;
                self.listed().insert(name.clone(), Listed::FromCopy);
                collection
            }
            Err(status) if status.is(Reason::NotFound) => {
                self.listed().insert(name.clone(), Listed::NotServed);
                self.copy.replace(name, Collection::default());
                return Err(status);
            }
            Err(status) => return Err(status),
        };
        if self.copy.is_of_own_pods(name) {
            self.copy.save().await;
        }
        if collection.revision == Revision::ZERO { Err(absent) } else { Ok(Reply::List(collection.to_list())) }
    }

    async fn get(&self, name: &str, call: Call) -> Result<Reply, Status> {
        let key = call.target.key();
        let not_found = Status::not_found(&key.group_resource(), key.name());
        let read = match [&SECRET, &CONFIG_MAP].iter().any(|kind| kind.is(key.resource())) {
            // A list costs next to nothing if the object is unchanged.
            true => {
                let mut list = Call { verb: Verb::List, ..call };
                list.options.field_selector = format!("metadata.name={}", std::mem::take(&mut list.target.name));
                self.refresh(name, list).await
            }
            false => self.read_whole(name, call).await,
        };
        let collection = match read {
            Err(status) if is_outage(&status) => self.copy.get(name).ok_or(status)?,
            read => read?,
        };
        Ok(Reply::Object { object: collection.objects.get(&key).cloned().ok_or(not_found)?, created: false })
    }

    async fn read_whole(&self, name: &str, call: Call) -> Result<Collection, Status> {
        let collection = match self.ask(call).await.map(|answer| answer.reply) {
            Ok(Reply::Object { object, .. }) => Collection::of(object.revision(), [object]),
            Ok(_) => return Err(Status::internal("unexpected response: the server did not return an object")),
            Err(status) if status.is(Reason::NotFound) => Collection::of(Revision(1), []),
            Err(status) => return Err(status),
        };
        self.copy.replace(name, collection.clone());
        Ok(collection)
    }

    async fn token(&self, name: &str, call: Call) -> Result<Reply, Status> {
        let key = call.target.key();
        match self.ask(call).await.map(|answer| answer.reply) {
            Ok(Reply::Tree { tree, created }) => {
                let object = Object::new(key, Revision(1), tree.to_string().into());
                self.copy.replace_token(name, Collection::of(Revision(1), [object]));
                Ok(Reply::Tree { tree, created })
            }
            Err(status) if is_outage(&status) => {
                Ok(Reply::Tree { tree: self.copy.object(name, &key).ok_or(status)?.tree(), created: true })
            }
            other => other,
        }
    }

    async fn follow(&self, watching: Watching, mut call: Call) -> Result<WatchStream, Status> {
        self.link.until_up().await;
        if self.listed().contains_key(&watching.name) || !self.copy.has(&watching.name) {
            return Err(list_again());
        }

        call.options.other.push((SYNC.0.into(), SYNC.1.into()));
        call.options.timeout_seconds = Some(WATCH_SECS);
        let from = Revision(call.options.resource_version.parse().unwrap_or_default());
        let events = self.servers.watch(call).await.inspect_err(|status| self.link.observe(status));
        // A list records that the resource is gone.
        let events = events.map_err(|status| if status.is(Reason::NotFound) { list_again() } else { status })?;
        let state = (events, watching, self.copy.clone(), self.link.clone());
        let recorded = stream::unfold(state, move |(mut events, watching, copy, link)| async move {
            let event = loop {
                match events.next().await? {
                    // A server that lags may repeat the past.
                    Ok(Event::Added(object) | Event::Modified { object, .. } | Event::Deleted(object))
                        if object.revision() <= from => {}
                    Ok(event) => break record(&copy, &watching.name, event).await,
                    Err(status) => {
                        link.observe(&status);
                        break Err(status);
                    }
                }
            };
            Some((event, (events, watching, copy, link)))
        });
        Ok(recorded.boxed())
    }

    fn listed(&self) -> MutexGuard<'_, BTreeMap<String, Listed>> {
        self.listed.lock()
    }
}

impl Backend for Uplink {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move {
            let Some(name) = needs::name_of(&call) else { return self.ask(call).await };
            let reply = match call.verb {
                Verb::List => self.list(name, call).await,
                Verb::Get => self.get(&name, call).await,
                _ => self.token(&name, call).await,
            };
            Ok(Answer { reply: reply?, warnings: Vec::new() })
        })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        match needs::name_of(&call) {
            Some(name) => Box::pin(self.follow(self.copy.watch(name), call)),
            None => self.servers.watch(call),
        }
    }

    fn is_offline(&self) -> bool {
        self.link.is_down()
    }
}

/// Applies an event to the copy, and returns it with its whole object.
async fn record(copy: &Copy, name: &str, event: Event) -> Result<Event, Status> {
    let event = match event {
        Event::Patched(delta) => {
            let previous = delta.key().and_then(|key| copy.object(name, &key)).ok_or_else(list_again)?;
            Event::Modified { object: delta.apply(&previous).ok_or_else(list_again)?, previous }
        }
        event => event,
    };
    let (object, exists) = match &event {
        Event::Added(object) | Event::Modified { object, .. } => (object, true),
        Event::Deleted(object) => (object, false),
        Event::Bookmark { .. } | Event::Patched(_) => return Ok(event),
    };
    copy.set(name, object.key(), exists.then_some(object), object.revision());

    // Before the kubelet acts: a power cut must not bring back a pod that it has ended.
    if copy.is_of_own_pods(name) && (!exists || object.meta().is_deleting() || object.view::<Pod>().is_terminal()) {
        copy.save().await;
    }
    Ok(event)
}

fn list_again() -> Status {
    Status::expired("the node's copy has to be compared with the cluster")
}
