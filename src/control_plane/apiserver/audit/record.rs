//! The audit record of one request, from its arrival to its last byte.
//!
//! A record emits ResponseComplete when its last reference is dropped: usually when the response is built, and for
//! watches and streams when they end.

use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use serde_json::value::RawValue;

use super::event::{self, EventData, ObjectReference, ResponseStatus, UserInfo};
use super::policy::{Level, RequestAuditConfig, Stage};
use super::sink::{Pending, Sink};
use crate::authz::{AccessTarget, AuthorizationAttributes};
use skiff_base::clock::ClockRef;
use skiff_object::codec::yaml;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Status, Timestamp, User};

pub struct Record {
    sink: Arc<Sink>,
    clock: ClockRef,
    /// Set after authentication.
    wanted: OnceLock<RequestAuditConfig>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    facts: EventData,
    /// Whether the request is long-running and emits ResponseStarted.
    is_long_running: bool,
    /// No further events are emitted.
    is_over: bool,
    /// Events that must be written before the request continues.
    pending: Vec<Pending>,
}

impl Record {
    pub fn new(sink: Arc<Sink>, clock: ClockRef, facts: EventData) -> Arc<Self> {
        let facts = EventData { received: Some(Timestamp::from_nanos(clock.wall_nanos())), ..facts };
        Arc::new(Self { sink, clock, wanted: OnceLock::new(), inner: Inner { facts, ..Inner::default() }.into() })
    }

    /// Sets the user, the request attributes and the policy's result.
    pub fn begin(
        &self,
        wanted: RequestAuditConfig,
        ask: &AuthorizationAttributes<'_>,
        version: &str,
        is_long_running: bool,
    ) {
        let mut inner = self.lock();
        inner.is_long_running = is_long_running;
        let facts = &mut inner.facts;
        facts.verb = ask.verb.to_owned();
        facts.user = UserInfo::from(ask.user);
        if let AccessTarget::Resource(at) = ask.what {
            facts.object = Some(ObjectReference {
                resource: at.resource.into(),
                namespace: at.namespace.into(),
                name: at.name.into(),
                api_group: at.group.into(),
                api_version: version.into(),
                subresource: at.subresource.into(),
                ..ObjectReference::default()
            });
        }
        self.sink.count_level(wanted.level);
        let _ = self.wanted.set(wanted);
    }

    /// The audit level, or `None` before authentication.
    pub fn level(&self) -> Option<Level> {
        self.wanted.get().map(|wanted| wanted.level)
    }

    fn is_at(&self, level: Level) -> bool {
        self.level() >= Some(level)
    }

    /// Adds an annotation. The first value of a key wins.
    pub fn annotate(&self, key: &str, value: impl Into<String>) {
        // The level is unknown before authentication, so keep the annotation.
        if self.level() == Some(Level::None) {
            return;
        }
        let value = value.into();
        let mut inner = self.lock();
        match inner.facts.annotations.get(key) {
            Some(there) if *there != value => {
                tracing::debug!(key, id = inner.facts.id, "audit annotation is already set");
            }
            Some(_) => (),
            None => drop(inner.facts.annotations.insert(key.to_owned(), value)),
        }
    }

    /// The audit ID and the source IPs.
    pub fn origin(&self) -> (String, Vec<String>) {
        let inner = self.lock();
        (inner.facts.id.clone(), inner.facts.source_ips.clone())
    }

    pub(crate) fn act_as(&self, user: &User, constraint: &str) {
        if self.is_at(Level::Metadata) {
            let mut inner = self.lock();
            inner.facts.impersonated = Some(user.into());
            inner.facts.constraint = constraint.to_owned();
        }
    }

    /// Records the request object's name, and the object itself if the level requires it.
    pub fn request(&self, object: &Tree) {
        if !self.is_at(Level::Metadata) {
            return;
        }
        let raw = self.raw(Level::Request, object);
        let mut inner = self.lock();
        if let Some(reference) = &mut inner.facts.object {
            for (field, path) in [
                (&mut reference.namespace, "metadata.namespace"),
                (&mut reference.name, "metadata.name"),
                (&mut reference.uid, "metadata.uid"),
                (&mut reference.resource_version, "metadata.resourceVersion"),
            ] {
                if field.is_empty() {
                    *field = object.text(path).to_owned();
                }
            }
        }
        inner.facts.request_object = raw;
    }

    /// Records the request's patch.
    pub fn patch(&self, patch: &[u8]) {
        if self.is_at(Level::Request) {
            // Not serde_yaml: it does not limit the bytes that aliases copy.
            let from_yaml = || serde_json::from_slice(&yaml::to_json(patch).ok()?).ok();
            let tree: Option<Tree> = serde_json::from_slice(patch).ok().or_else(from_yaml);
            self.lock().facts.request_object = tree.and_then(|tree| self.raw(Level::Request, &tree));
        }
    }

    /// Records the response object as the client gets it, apart from the encoding.
    pub fn response(&self, object: &Tree) {
        if object.text("kind") == "Status" && self.is_at(Level::Metadata) {
            let text = |path: &str| object.text(path).to_owned();
            let is_failure = object.text("status") == "Failure";
            self.lock().facts.response = Some(ResponseStatus {
                status: if is_failure { "Failure" } else { "Success" },
                message: text("message"),
                reason: text("reason"),
                details: object.at("details").cloned(),
                code: object.int("code").and_then(|code| u16::try_from(code).ok()).unwrap_or(200),
                ..ResponseStatus::default()
            });
        }
        if let Some(raw) = self.raw(Level::RequestResponse, object) {
            self.lock().facts.response_object = Some(raw);
        }
    }

    pub fn failed(&self, status: &Status) {
        if self.is_at(Level::Metadata) {
            self.response(&status.to_json());
        }
    }

    /// Records that the response headers are ready.
    pub fn answered(&self, code: u16) {
        let mut inner = self.lock();
        inner.facts.response.get_or_insert_default().code = code;
        if inner.is_long_running {
            self.say(&mut inner, Stage::ResponseStarted);
        }
    }

    /// Records the end of the request.
    pub(crate) fn complete(&self) {
        let mut inner = self.lock();
        self.end(&mut inner);
        inner.is_over = true;
    }

    /// Waits for blocking backends to write the events. Returns false if the request must fail.
    pub async fn settle(&self) -> bool {
        let pending = std::mem::take(&mut self.lock().pending);
        let mut may_go_on = true;
        for event in pending {
            may_go_on &= event.settle().await;
        }
        may_go_on
    }

    fn end(&self, inner: &mut Inner) {
        if inner.facts.response.is_none() {
            // The client disconnected before the response.
            let message = "Connection closed early".to_owned();
            inner.facts.response =
                Some(ResponseStatus { status: "Success", message, code: 200, ..ResponseStatus::default() });
        }
        self.say(inner, Stage::ResponseComplete);
    }

    /// Records an authentication failure and ends the record.
    pub fn refused(&self, status: &Status) {
        self.failed(status);
        let mut inner = self.lock();
        self.say(&mut inner, Stage::ResponseStarted);
        inner.is_over = true;
    }

    pub(crate) fn received(&self) {
        self.say(&mut self.lock(), Stage::RequestReceived);
    }

    pub(crate) fn panicked(&self, status: &Status) {
        self.failed(status);
        let mut inner = self.lock();
        self.say(&mut inner, Stage::Panic);
        inner.is_over = true;
    }

    /// Ends the record: another server handles and audits the request.
    pub(crate) fn hand_over(&self) {
        self.lock().is_over = true;
    }

    fn say(&self, inner: &mut Inner, stage: Stage) {
        let Some(wanted) = self.wanted.get() else { return };
        if wanted.level == Level::None || wanted.omit_stages.contains(&stage) || inner.is_over {
            return;
        }
        let now = Timestamp::from_nanos(self.clock.wall_nanos());
        let pending = self.sink.take(wanted.level, &inner.facts, |facts| event::write(facts, wanted.level, stage, now));
        inner.pending.extend(pending);
    }

    fn raw(&self, from: Level, object: &Tree) -> Option<Box<RawValue>> {
        let wanted = self.wanted.get().filter(|wanted| wanted.level >= from)?;
        if !wanted.omit_managed_fields {
            return serde_json::value::to_raw_value(object).ok();
        }
        let mut object = object.clone();
        object.unset("metadata.managedFields");
        for list in ["items", "rows"] {
            for item in object.get_mut(list).and_then(Tree::as_array_mut).into_iter().flatten() {
                item.unset("metadata.managedFields");
                item.unset("object.metadata.managedFields");
            }
        }
        serde_json::value::to_raw_value(&object).ok()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let mut inner = std::mem::take(&mut *self.lock());
        self.end(&mut inner);
    }
}
