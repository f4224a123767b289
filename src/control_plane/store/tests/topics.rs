//! The index of pods by node, and the watches of agents.

use std::sync::Arc;
use std::time::Duration;

use crate::event::Event;
use crate::fan_out::TURN_LEN;
use crate::queue::{HELD_BYTES_MAX, KEPT_EVENTS};
use crate::ring::Record;
use crate::state::Position;
use crate::watch_cache::WatchCache;
use crate::{KeyRange, RingLimits, State, Topic, Watch, WatchEnd};
use skiff_object::{GroupResource, Key, Object, Revision};

struct Cluster {
    cache: Arc<WatchCache>,
    state: State,
}

impl Cluster {
    /// Its history compresses every event at once.
    fn new(history_events: usize) -> Self {
        let limits = RingLimits { fresh: 0, events: history_events, ..RingLimits::default() };
        Self { cache: WatchCache::new(State::default(), limits), state: State::default() }
    }

    /// Deletes the object if there is no `json`.
    fn write(&mut self, key: &str, json: Option<String>) {
        let key = Key::parse(key).unwrap();
        let revision = self.state.revision.next();
        self.state.revision = revision;
        self.state.position = Position { index: revision.0, term: 1 };
        let event = match json {
            Some(json) => {
                let object = Object::new(key, revision, json.into());
                Event::put(object.clone(), self.state.put(object))
            }
            None => Event::delete(revision, self.state.remove(&key).unwrap()),
        };
        let record = Record { event, position: self.state.position, at: Duration::ZERO };
        self.cache.publish(self.state.clone(), vec![record], Duration::ZERO);
    }

    fn bind(&mut self, pod: &str, node: &str) {
        self.write(&format!("pods/ns/{pod}"), Some(format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#)));
    }

    fn report(&mut self, node: &str, ready: &str, time: u32) {
        let condition = format!(r#"{{"type":"Ready","status":"{ready}","lastHeartbeatTime":"{time}"}}"#);
        self.write(&format!("nodes//{node}"), Some(format!(r#"{{"status":{{"conditions":[{condition}]}}}}"#)));
    }

    fn watch(&self, topic: Topic) -> Watch {
        self.cache.watch(topic, Revision::ZERO).unwrap()
    }
}

fn nodes() -> Topic {
    Topic::ForAgents(GroupResource::new("", "nodes"))
}

fn revisions(watch: &mut Watch) -> Vec<u64> {
    std::iter::from_fn(|| watch.try_next().unwrap()).map(|event| event.revision().0).collect()
}

#[test]
fn pods_are_indexed_and_watched_by_node() {
    let mut cluster = Cluster::new(100);
    let mut early = cluster.watch(Topic::PodsOn("n1".into()));
    for (pod, node) in [("b", ""), ("b", "n1"), ("a", "n1"), ("c", "n2"), ("b", "n1"), ("a", "n2")] {
        cluster.bind(pod, node);
    }
    cluster.write("volumeattachments.storage.k8s.io//v", Some(r#"{"spec":{"nodeName":"n1"}}"#.into()));
    cluster.write("pods/ns/b", None);

    let on = |state: &State, node| state.pods_on(node).map(|pod| pod.key().name()).collect::<String>();
    assert_eq!(on(&cluster.state, "n2"), "ac");
    assert_eq!(cluster.state.pods_by_node.len(), 1);
    assert_eq!(on(&cluster.cache.state_at(Revision(4)).unwrap(), "n1"), "ab");
    assert_eq!(revisions(&mut early), [2, 3, 5, 6, 8]);
    assert_eq!(revisions(&mut cluster.watch(Topic::PodsOn("n1".into()))), [2, 3, 5, 6, 8]);
}

#[test]
fn heartbeats_reach_only_the_watchers_of_their_node() {
    let mut cluster = Cluster::new(100);
    let mut agents = cluster.watch(nodes());
    cluster.report("n1", "True", 1);
    cluster.report("n1", "True", 2);
    cluster.report("n2", "True", 2);
    cluster.report("n1", "False", 3);

    assert_eq!(revisions(&mut agents), [1, 3, 4]);
    assert_eq!(revisions(&mut cluster.watch(nodes())), [1, 3, 4]);
    assert_eq!(revisions(&mut cluster.watch(KeyRange::key(&Key::of("nodes", "", "n1")).into())), [1, 2, 4]);
}

#[test]
fn an_agent_that_is_far_behind_in_its_own_topic_has_to_list() {
    let mut cluster = Cluster::new(100);
    (0..10).for_each(|_| cluster.bind("a", "n1"));
    cluster.report("n1", "True", 0);
    assert_eq!(revisions(&mut cluster.watch(nodes())), [11], "blocks without Nodes are skipped");

    (1..10).for_each(|time| cluster.report("n1", "True", time));
    let mut late = cluster.watch(nodes());
    assert_eq!(late.try_next().unwrap().unwrap().revision(), Revision(11));
    assert_eq!(late.try_next().unwrap_err(), WatchEnd::TooSlow);
}

#[test]
fn events_are_held_until_every_agent_has_read_them_or_left() {
    let mut cluster = Cluster::new(1);
    let [mut fast, mut slow, gone] = [(); 3].map(|()| cluster.watch(nodes()));
    ["n1", "n2", "n3"].iter().for_each(|node| cluster.report(node, "True", 0));

    assert_eq!(revisions(&mut fast), [1, 2, 3]);
    assert_eq!(revisions(&mut slow), [1, 2, 3]);
    assert!(cluster.cache.held_bytes() > 0);
    drop(gone);
    assert_eq!(cluster.cache.held_bytes(), 0);
}

#[test]
fn among_many_agents_a_late_one_reads_the_queue_or_has_to_list() {
    let mut cluster = Cluster::new(10_000);
    let mut crowd: Vec<Watch> = (0..=TURN_LEN).map(|_| cluster.watch(nodes())).collect();
    let mut register = |cluster: &mut Cluster, count: u64| {
        (0..count).for_each(|number| cluster.report(&format!("n{count}-{number}"), "True", 0));
        crowd.iter_mut().for_each(|watch| assert_eq!(revisions(watch).len() as u64, count));
    };

    register(&mut cluster, 30);
    assert_eq!(revisions(&mut cluster.cache.watch(nodes(), Revision(27)).unwrap()), [28, 29, 30]);

    register(&mut cluster, KEPT_EVENTS);
    assert_eq!(revisions(&mut cluster.cache.watch(nodes(), Revision(30)).unwrap()).len() as u64, KEPT_EVENTS);
    assert_eq!(cluster.cache.watch(nodes(), Revision(29)).unwrap().try_next().unwrap_err(), WatchEnd::TooSlow);

    drop(crowd);
    assert_eq!(cluster.cache.held_bytes(), 0);
}

#[test]
fn a_stalled_agent_holds_a_limited_amount() {
    const PADDING_BYTES: usize = 1 << 20;
    let mut cluster = Cluster::new(0);
    let mut stalled = cluster.watch(Topic::PodsOn("n1".into()));
    let pod = format!(r#"{{"spec":{{"nodeName":"n1"}}}}{}"#, " ".repeat(PADDING_BYTES));
    for _ in 0..HELD_BYTES_MAX / PADDING_BYTES + 2 {
        cluster.write("pods/ns/a", Some(pod.clone()));
        assert!(cluster.cache.held_bytes() <= HELD_BYTES_MAX);
    }
    assert_eq!(stalled.try_next().unwrap_err(), WatchEnd::TooSlow);
}
