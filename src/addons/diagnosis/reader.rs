//! The input of a diagnosis, and reading it within a limit of work.
//!
//! Past the limit every object is unknown and empty, so any loop ends soon. What is concluded from that is discarded.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;

use crate::observed::{Log, Observed, Sockets};
use crate::problem::{Diagnosis, Problem, shortened};
use crate::{PROBLEMS_MAX, subjects};
use skiff_object::kind::{EVENT, NAMESPACE, POD};
use skiff_object::view::LabelSelector;
use skiff_object::{Key, Kind, ObjectRef, Timestamp, Tree, TreePath};

/// How long a failure may last before it is a problem. A ConfigMap may be applied just after its Deployment.
pub const FAILURE_GRACE_SECS: i64 = 30;
/// The same for what is slow when all is well: probes, provisioning, addresses, deletion.
pub const SLOW_GRACE_SECS: i64 = 120;
/// The same where nothing reports a failure, such as the pull of a large image.
pub const SILENT_GRACE_SECS: i64 = 300;

/// An older Event or exit says nothing about the present. It is twice the longest back-off of the kubelet.
pub const RECENT_SECS: i64 = 600;

/// Counted in bytes of parsed JSON.
const WORK_MAX: usize = 64 << 20;
/// What a look at an object's cached metadata counts for.
const LOOK_WORK: usize = 4;
/// What a search by name counts for.
const SEARCH_WORK: usize = 32;
/// A search for words in JSON is about this many times as fast as parsing it.
const SCAN_SPEEDUP: usize = 16;
const EVENTS_MAX: usize = 50;

/// What a reader may see.
#[derive(Default)]
pub struct Objects {
    /// The only namespace whose objects are in `lists`; empty for all.
    pub namespace: String,
    /// The objects of each kind that the reader may list, ordered by key.
    pub lists: Vec<(&'static Kind, Vec<ObjectRef>)>,
    /// With a `namespace`: the objects of all namespaces, for those [`crate::kinds_of_others`] that the reader may list.
    pub everywhere: Vec<(&'static Kind, Vec<ObjectRef>)>,
    /// The custom resources that the reader may list, unless their kind is among `lists`.
    pub custom: Vec<ObjectRef>,
    pub observed: Observed,
    /// The Service `kube-system/kube-dns`.
    pub cluster_dns: Option<ObjectRef>,
    /// The EndpointSlice `default/kubernetes`.
    pub api_endpoints: Option<ObjectRef>,
    /// What the built-in ingress says of the Ingresses, by their keys.
    pub verdicts: HashMap<Key, Verdict>,
}

/// What the component that serves an object says of it.
pub struct Verdict {
    /// The reason and the message of each fault.
    pub faults: Vec<(&'static str, String)>,
    /// It redirects or answers all requests, so its backends do not matter.
    pub answers_itself: bool,
}

#[derive(Clone, Copy)]
pub enum Lookup<'a> {
    Found(&'a ObjectRef),
    Missing,
    /// The reader may not know.
    Unknown,
}

pub struct Event {
    pub reason: String,
    pub message: String,
    pub time: Timestamp,
    pub is_warning: bool,
}

pub struct Reader<'a> {
    pub objects: &'a Objects,
    pub now: Timestamp,
    /// Somebody has named the object, and wants to know at once what its kubelet reports.
    pub is_asked: bool,
    work: Cell<usize>,
    found: RefCell<Diagnosis>,
    /// The positions of the failed pods, by the UID of their workload.
    pub failed_pods: OnceCell<HashMap<String, Vec<usize>>>,
    /// The positions of the pods with each label. Without it, the work would be the product of a namespace's Services and pods.
    labelled_pods: OnceCell<HashMap<Label<'a>, Vec<usize>>>,
}

#[derive(PartialEq, Eq, Hash)]
struct Label<'a> {
    namespace: &'a str,
    key: &'a str,
    value: &'a str,
}

impl<'a> Lookup<'a> {
    fn first_of(objects: &'a [ObjectRef], name: &str) -> Self {
        objects.first().filter(|object| object.key().name() == name).map_or(Self::Missing, Self::Found)
    }

    pub fn found(self) -> Option<&'a ObjectRef> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}

impl<'a> Reader<'a> {
    pub fn new(objects: &'a Objects, now: Timestamp) -> Self {
        Self {
            objects,
            now,
            is_asked: false,
            work: Cell::new(0),
            found: RefCell::default(),
            failed_pods: OnceCell::new(),
            labelled_pods: OnceCell::new(),
        }
    }

    fn listed(&self, kind: &Kind) -> Option<&'a [ObjectRef]> {
        let objects: &'a Objects = self.objects;
        objects.lists.iter().find(|(listed, _)| *listed == kind).map(|(_, all)| all.as_slice())
    }

    /// The objects to examine.
    pub fn all(&self, kind: &Kind) -> &'a [ObjectRef] {
        let namespace = &self.objects.namespace;
        if kind == &NAMESPACE && !namespace.is_empty() {
            return self.find(kind, "", namespace).found().map(std::slice::from_ref).unwrap_or_default();
        }
        self.listed(kind).unwrap_or_default()
    }

    /// The objects whose names begin with `prefix`. `None` if the reader may not know.
    fn range(&self, kind: &Kind, namespace: &str, prefix: &str) -> Option<&'a [ObjectRef]> {
        let scope = self.objects.namespace.as_str();
        if self.is_spent() || (kind.namespaced && !scope.is_empty() && scope != namespace) {
            return None;
        }
        self.spend(SEARCH_WORK);

        Some(starting_with(self.listed(kind)?, &kind.key(namespace, prefix)))
    }

    /// The objects of all namespaces, for a look at each. `None` if the reader may not know.
    pub(crate) fn everywhere(&self, kind: &Kind) -> Option<&'a [ObjectRef]> {
        let all = self.listed_everywhere(kind)?;
        self.spend(all.len() * LOOK_WORK);
        Some(all)
    }

    fn listed_everywhere(&self, kind: &Kind) -> Option<&'a [ObjectRef]> {
        let objects: &'a Objects = self.objects;
        let lists = if objects.namespace.is_empty() { &objects.lists } else { &objects.everywhere };
        lists.iter().find(|(listed, _)| *listed == kind && !self.is_spent()).map(|(_, all)| all.as_slice())
    }

    /// Like [`Self::find`], but also outside of the namespace that is examined.
    pub(crate) fn find_anywhere(&self, kind: &Kind, namespace: &str, name: &str) -> Lookup<'a> {
        let Some(all) = self.listed_everywhere(kind) else { return self.find(kind, namespace, name) };
        self.spend(SEARCH_WORK);
        Lookup::first_of(starting_with(all, &kind.key(namespace, name)), name)
    }

    /// The objects of a namespace, for a look at each. `None` if the reader may not know.
    pub fn list(&self, kind: &Kind, namespace: &str) -> Option<&'a [ObjectRef]> {
        let found = self.range(kind, namespace, "")?;
        self.spend(found.len() * LOOK_WORK);
        Some(found)
    }

    pub fn find(&self, kind: &Kind, namespace: &str, name: &str) -> Lookup<'a> {
        let Some(found) = self.range(kind, namespace, name) else { return Lookup::Unknown };
        Lookup::first_of(found, name)
    }

    /// `None` if the reader may not know.
    pub(crate) fn selected(&self, namespace: &str, selector: &LabelSelector) -> Option<Vec<&'a ObjectRef>> {
        let all = self.range(&POD, namespace, "")?;
        let index = self.labelled_pods.get_or_init(|| by_label(self.all(&POD)));
        let with_label = |(key, value)| index.get(&Label { namespace, key, value }).map_or(&[][..], Vec::as_slice);
        let fewest = selector.match_labels.iter().map(with_label).min_by_key(|pods| pods.len());

        let count = fewest.map_or(all.len(), <[_]>::len);
        self.spend(count * LOOK_WORK);
        if !self.may_match(selector, count) {
            return None;
        }
        let matches = |pod: &&ObjectRef| selector.matches(&pod.meta().labels);
        Some(match fewest {
            Some(positions) => positions.iter().map(|at| &self.all(&POD)[*at]).filter(matches).collect(),
            None => all.iter().filter(matches).collect(),
        })
    }

    /// `None` until the caller has answered the question that this asks.
    pub fn sockets(&self, pod: &ObjectRef) -> Option<&'a Sockets> {
        self.found.borrow_mut().questions.ask_sockets(pod);
        self.objects.observed.sockets.get(pod.meta().uid())
    }

    /// The last lines of a log, likewise.
    pub fn log(&self, pod: &ObjectRef, log: &Log) -> Option<&'a str> {
        self.found.borrow_mut().questions.ask_log(pod, log);
        self.objects.observed.logs.get(log).map(String::as_str)
    }

    /// Accounts for matching the selector so many times, if the limit allows that.
    pub(crate) fn may_match(&self, selector: &LabelSelector, times: usize) -> bool {
        let values: usize = selector.match_expressions.iter().map(|it| 1 + it.values.len()).sum();
        self.spend(times.saturating_mul(selector.match_labels.len() + values));
        !self.is_spent()
    }

    /// Accounts for a search in the object's JSON, if the limit allows that.
    pub(crate) fn may_scan(&self, object: &ObjectRef) -> bool {
        self.spend(object.bytes_len() / SCAN_SPEEDUP);
        !self.is_spent()
    }

    pub fn tree(&self, object: &ObjectRef) -> Tree {
        self.spend(object.bytes_len());
        if self.is_spent() { Tree::Null } else { object.tree() }
    }

    /// The newest first.
    pub fn events(&self, object: &ObjectRef) -> Vec<Event> {
        // Recorders name an Event after its object and its time, which spares an index.
        let prefix = format!("{}.", object.key().name());
        let named = self.range(&EVENT, object.key().namespace(), &prefix).unwrap_or_default();

        let mut events = Vec::new();
        for event in named.iter().rev().take(EVENTS_MAX) {
            let tree = self.tree(event);
            if tree.text("involvedObject.uid") != object.meta().uid() {
                continue;
            }
            let times = ["series.lastObservedTime", "lastTimestamp", "eventTime"];
            let time = times.iter().find_map(|path| Timestamp::parse(tree.text(path))).unwrap_or(self.now);
            let is_warning = tree.text("type") == "Warning";
            events.push(Event {
                reason: tree.text("reason").into(),
                message: shortened(tree.text("message")),
                time,
                is_warning,
            });
        }
        events.sort_by_key(|event| std::cmp::Reverse(event.time));
        events
    }

    pub(crate) fn age_secs(&self, object: &ObjectRef) -> i64 {
        self.secs_from(object.meta().creation_timestamp.unwrap_or(self.now))
    }

    /// `None` if `text` is not a time.
    pub fn secs_since(&self, text: &str) -> Option<i64> {
        Timestamp::parse(text).map(|time| self.secs_from(time))
    }

    /// A time in the future is from before the clock was set back, and must not hide a problem until it has come.
    fn secs_from(&self, time: Timestamp) -> i64 {
        let secs = self.now.secs_since(time);
        if secs < -SILENT_GRACE_SECS { secs.saturating_neg() } else { secs }
    }

    /// The message of the newest warning, unless it is too old to say anything about the present.
    pub(crate) fn recent_warning(&self, object: &ObjectRef) -> Option<String> {
        let warning = self.events(object).into_iter().find(|event| event.is_warning)?;
        (self.secs_from(warning.time) < RECENT_SECS).then_some(warning.message)
    }

    pub(crate) fn spend(&self, work: usize) {
        self.work.set(self.work.get().saturating_add(work));
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.work.get() > WORK_MAX
    }

    pub(crate) fn note_starting(&self) {
        self.found.borrow_mut().starting = true;
    }

    /// Call it right after the examination that found the problem.
    pub fn report(&self, problem: Problem) {
        if self.is_spent() {
            return;
        }
        let mut found = self.found.borrow_mut();
        if found.problems.len() < PROBLEMS_MAX {
            found.problems.push(problem);
        } else {
            found.more += 1;
        }
    }

    pub(crate) fn conclude(self) -> Diagnosis {
        let unlisted = subjects().chain([&EVENT]).filter(|kind| self.listed(kind).is_none());
        let not_checked = unlisted.map(|kind| kind.plural.to_string()).collect();
        let incomplete = self.is_spent();
        let found = self.found.into_inner();
        Diagnosis { not_checked, incomplete, sampled: found.questions.are_cut_short, ..found }
    }
}

fn starting_with<'a>(all: &'a [ObjectRef], start: &Key) -> &'a [ObjectRef] {
    let rest = &all[all.partition_point(|object| object.key().as_str() < start.as_str())..];
    &rest[..rest.partition_point(|object| object.key().as_str().starts_with(start.as_str()))]
}

fn by_label(pods: &[ObjectRef]) -> HashMap<Label<'_>, Vec<usize>> {
    let mut index: HashMap<Label<'_>, Vec<usize>> = HashMap::new();
    for (at, pod) in pods.iter().enumerate() {
        for (key, value) in pod.meta().labels.iter() {
            index.entry(Label { namespace: pod.key().namespace(), key, value }).or_default().push(at);
        }
    }
    index
}

pub fn condition<'t>(tree: &'t Tree, kind: &str) -> Option<&'t Tree> {
    tree.items("status.conditions").iter().find(|condition| condition.text("type") == kind)
}

pub fn true_condition<'t>(tree: &'t Tree, kind: &str) -> Option<&'t Tree> {
    condition(tree, kind).filter(|condition| condition.text("status") == "True")
}

/// Spares parsing the many objects that are well. In a nested loop, call [`Reader::may_scan`] first.
pub fn mentions(object: &ObjectRef, text: &str) -> bool {
    std::str::from_utf8(&object.bytes()).is_ok_and(|json| json.contains(text))
}

/// Whether a condition is true, without parsing. Canonical JSON has its status before any free text.
pub fn holds(json: &str, kind: &str) -> bool {
    let Some((before, after)) = json.rsplit_once(format!(r#""type":"{kind}""#).as_str()) else { return false };
    let fields = [before.rsplit('{').next(), after.split('}').next()];
    fields.into_iter().flatten().any(|part| part.contains(r#""status":"True""#))
}

/// A command about `object`, in backticks.
pub fn kubectl(object: &ObjectRef, arguments: &str) -> String {
    match object.key().namespace() {
        "" => format!("`skiff kubectl {arguments}`"),
        namespace => format!("`skiff kubectl -n {namespace} {arguments}`"),
    }
}
