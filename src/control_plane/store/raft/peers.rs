//! Sends Raft messages to the other servers, with one queue and sender for each.
//!
//! A sender takes all queued messages as one request and waits for the response, so batches grow with latency. Log
//! entries must stay in order and have one request in flight. Votes, heartbeats and responses use a sender of their
//! own with several requests in flight, because a server that hears from the leader too late starts an election.
//! Messages that cannot be delivered are dropped, and Raft is notified.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::transport::{Inbox, Incoming, Transport};
use crate::network::{NetworkRef, PeerRequest};
use crate::wire::{Reader, WireError, put_bytes};
use skiff_base::service::Scope;

/// Maximum number of queued messages; Raft repeats dropped ones.
const OUTBOX_LEN_MAX: usize = 1_024;
const BATCH_LEN_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 8 << 20;
/// Pause after a server did not respond.
const PAUSE: Duration = Duration::from_millis(100);
/// A request that takes longer than this no longer delays the next one, where order does not matter.
const SLOW_REQUEST: Duration = Duration::from_millis(25);
const IN_FLIGHT_MAX: usize = 16;

/// The priority of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Delivered in order.
    Entries,
    /// Delivered without delay.
    Urgent,
}

impl Kind {
    fn of(message: &Message) -> Self {
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgSnapshot => Self::Entries,
            _ => Self::Urgent,
        }
    }

    fn in_flight_max(self) -> usize {
        match self {
            Self::Entries => 1,
            Self::Urgent => IN_FLIGHT_MAX,
        }
    }
}

pub(crate) struct Peers {
    pub network: NetworkRef,
    pub scope: Scope,
    pub inbox: Inbox,
    senders: BTreeMap<(u64, Kind), mpsc::Sender<Message>>,
}

impl Peers {
    pub fn new(network: NetworkRef, scope: Scope, inbox: Inbox) -> Self {
        Self { network, scope, inbox, senders: BTreeMap::new() }
    }

    fn sender(&mut self, to: u64, kind: Kind) -> &mpsc::Sender<Message> {
        self.senders.entry((to, kind)).or_insert_with(|| {
            let (sender, outbox) = mpsc::channel(OUTBOX_LEN_MAX);
            let in_flight_max = kind.in_flight_max();
            let peer =
                PeerSender { to, in_flight_max, network: self.network.clone(), outbox, inbox: self.inbox.clone() };
            self.scope.supervise_with("raft sender", peer, |peer| Box::pin(peer.run()));
            sender
        })
    }
}

impl Transport for Peers {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            if self.sender(to, Kind::of(&message)).try_send(message).is_err() {
                let _ = self.inbox.try_send(Incoming::Unreachable(to)); // if the inbox is full, a later message reports it
            }
        }
    }

    fn keep(&mut self, members: &dyn Fn(u64) -> bool) {
        self.senders.retain(|(id, _), _| members(*id));
    }
}

struct PeerSender {
    to: u64,
    in_flight_max: usize,
    network: NetworkRef,
    outbox: mpsc::Receiver<Message>,
    inbox: Inbox,
}

impl PeerSender {
    async fn run(&mut self) {
        let mut waiting = Vec::with_capacity(BATCH_LEN_MAX);
        let mut on_way = FuturesUnordered::new();
        let mut next = Instant::now();
        loop {
            let is_free = on_way.len() < self.in_flight_max;
            let may_go = is_free && (on_way.is_empty() || Instant::now() >= next);
            if may_go && !waiting.is_empty() {
                on_way.push(self.network.ask(self.to, PeerRequest::Messages, encode(&mut waiting)));
                next = Instant::now() + SLOW_REQUEST;
                continue;
            }
            tokio::select! {
                biased;
                Some(sent) = on_way.next(), if !on_way.is_empty() => {
                    if let Err(error) = sent {
                        tracing::debug!(%error, "cannot deliver messages");
                        waiting.clear();
                        let _ = self.inbox.send(Incoming::Unreachable(self.to)).await; // fails only when the store stops
                        tokio::time::sleep(PAUSE).await;
                        while self.outbox.try_recv().is_ok() {}
                    }
                }
                () = tokio::time::sleep_until(next), if is_free && !may_go => (),
                count = self.outbox.recv_many(&mut waiting, BATCH_LEN_MAX), if may_go => {
                    if count == 0 {
                        return;
                    }
                }
            }
        }
    }
}

/// The first messages that fit into one request; at least one.
fn encode(messages: &mut Vec<Message>) -> Bytes {
    let (mut batch, mut count) = (Vec::new(), 0);
    for message in messages.iter() {
        let Ok(encoded) = message.write_to_bytes() else { continue };
        if count > 0 && batch.len() + encoded.len() > BATCH_BYTES_MAX {
            break;
        }
        put_bytes(&mut batch, &encoded);
        count += 1;
    }
    messages.drain(..count.max(1));
    batch.into()
}

pub(crate) fn decode(batch: &[u8]) -> Result<Vec<Message>, WireError> {
    let mut reader = Reader::new("a batch of messages", batch);
    let mut messages = Vec::new();
    while !reader.is_empty() {
        let mut message = Message::default();
        let encoded = reader.bytes()?;
        message.merge_from_bytes(encoded).map_err(|_| reader.value(encoded.len() as u64))?;
        messages.push(message);
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures_util::future::BoxFuture;

    use super::*;
    use crate::network::{Network, NetworkError};

    const DISTANCE: Duration = Duration::from_millis(200);

    /// A network with latency in both directions that records what arrives, and when.
    #[derive(Clone, Default)]
    struct SlowNetwork(Arc<Mutex<Vec<(Duration, u64)>>>);

    impl Network for SlowNetwork {
        fn ask(&self, _: u64, _: PeerRequest, batch: Bytes) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
            let arrived = self.0.clone();
            Box::pin(async move {
                tokio::time::sleep(DISTANCE).await;
                let messages = decode(&batch).expect("messages");
                let now = Instant::now();
                arrived.lock().expect("a list").extend(messages.iter().map(|it| (age(now), it.index)));
                tokio::time::sleep(DISTANCE).await;
                Ok(Bytes::new())
            })
        }
    }

    thread_local! { static BEGAN: std::cell::Cell<Option<Instant>> = const { std::cell::Cell::new(None) }; }

    fn age(now: Instant) -> Duration {
        now - BEGAN.get().expect("the start time")
    }

    /// Sends a message every 100 ms, ten in all; returns how long each took to arrive.
    async fn delays(kind: MessageType) -> Vec<Duration> {
        BEGAN.set(Some(Instant::now()));
        let (far, scope, (inbox, _incoming)) = (SlowNetwork::default(), Scope::root("test"), mpsc::channel(8));
        let mut peers = Peers::new(Arc::new(far.clone()), scope.clone(), inbox);
        for index in 0..10 {
            let mut message = Message { to: 2, index, ..Message::default() };
            message.set_msg_type(kind);
            peers.send(vec![message]);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        scope.cancel();
        let mut arrived = far.0.lock().expect("a list").clone();
        arrived.sort_by_key(|(_, index)| *index);
        assert_eq!(arrived.len(), 10);
        arrived.iter().map(|(at, index)| *at - Duration::from_millis(100) * *index as u32).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_are_sent_concurrently_and_appends_sequentially() {
        let words = delays(MessageType::MsgHeartbeat).await;
        assert!(words.iter().all(|delay| *delay < DISTANCE + SLOW_REQUEST), "{words:?}");
        let entries = delays(MessageType::MsgAppend).await;
        assert!(entries.iter().any(|delay| *delay >= DISTANCE * 2), "one batch at a time: {entries:?}");
    }
}
