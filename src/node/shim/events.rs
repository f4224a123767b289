//! Sends events to containerd in order, each at least once, and keeps them for as long as containerd is down.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, SystemTime};

use containerd_shim_protos::protobuf::{Message, MessageField};
use containerd_shim_protos::shim::{event::Envelope, events::ForwardRequest};
use containerd_shim_protos::topics::{TASK_EXIT_EVENT_TOPIC, TASK_OOM_EVENT_TOPIC};
use containerd_shim_protos::ttrpc::Code;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::log;
use crate::wire::{self, Frame};

const SERVICE: &str = "containerd.services.events.ttrpc.v1.Events";
const QUEUE_LEN_MAX: usize = 1024;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

pub struct Publisher {
    namespace: String,
    queue: RefCell<VecDeque<Event>>,
    queued: Notify,
    is_flushed: watch::Sender<bool>,
}

struct Event {
    topic: &'static str,
    request: Vec<u8>,
}

struct Connection {
    socket: UnixStream,
    next_stream: u32,
}

impl Publisher {
    pub fn new(namespace: String) -> Publisher {
        Publisher { namespace, queue: RefCell::default(), queued: Notify::new(), is_flushed: watch::Sender::new(true) }
    }

    pub fn publish(&self, topic: &'static str, event: &impl Message) {
        let envelope = Envelope {
            timestamp: wire::timestamp(Some(SystemTime::now())),
            namespace: self.namespace.clone(),
            topic: topic.into(),
            event: wire::pack("containerd.events", event),
            ..Default::default()
        };
        let request = wire::encode(&ForwardRequest { envelope: MessageField::some(envelope), ..Default::default() });
        if let Some(dropped) = enqueue(&mut self.queue.borrow_mut(), Event { topic, request }) {
            log::warn("", &format!("too many events wait for containerd: dropped {}", dropped.topic));
        }
        self.is_flushed.send_replace(false);
        self.queued.notify_one();
    }

    /// Waits until containerd has all events, or for `limit`.
    pub async fn flush(&self, limit: Duration) {
        let _ = timeout(limit, self.is_flushed.subscribe().wait_for(|is_flushed| *is_flushed)).await;
    }

    pub async fn run(&self, address: &str) {
        let mut connection = None;
        loop {
            let next = self.queue.borrow_mut().pop_front();
            match next {
                Some(event) => deliver(&mut connection, address, &event).await,
                None => {
                    self.is_flushed.send_replace(true);
                    self.queued.notified().await;
                }
            }
        }
    }
}

/// Returns the event that had to make room. Exits and OOM kills go last.
fn enqueue(queue: &mut VecDeque<Event>, event: Event) -> Option<Event> {
    queue.push_back(event);
    if queue.len() <= QUEUE_LEN_MAX {
        return None;
    }
    let minor = queue.iter().position(|event| ![TASK_EXIT_EVENT_TOPIC, TASK_OOM_EVENT_TOPIC].contains(&event.topic));
    queue.remove(minor.unwrap_or(0))
}

async fn deliver(connection: &mut Option<Connection>, address: &str, event: &Event) {
    // The first retry is immediate: the connection may be to a containerd that has since been replaced.
    let mut pause = Duration::ZERO;
    loop {
        match timeout(CALL_TIMEOUT, forward(connection, address, event)).await {
            Ok(Ok(Code::OK)) => return,
            Ok(Ok(Code::UNAVAILABLE | Code::CANCELLED | Code::DEADLINE_EXCEEDED) | Err(_)) | Err(_) => (),
            // It would be refused again, and hold up all later events.
            Ok(Ok(code)) => return log::warn("", &format!("containerd refused {}: {code:?}", event.topic)),
        }
        *connection = None;
        sleep(pause).await;
        pause = (pause * 2).clamp(RETRY_MIN, RETRY_MAX);
    }
}

async fn forward(connection: &mut Option<Connection>, address: &str, event: &Event) -> io::Result<Code> {
    let connection = match connection {
        Some(connection) => connection,
        None => {
            let socket = UnixStream::connect(address.trim_start_matches("unix://")).await?;
            connection.insert(Connection { socket, next_stream: 1 })
        }
    };

    // A client's streams are odd and rise. When they run out, a new connection begins again.
    let stream = connection.next_stream;
    connection.next_stream = stream.checked_add(2).ok_or(io::ErrorKind::QuotaExceeded)?;
    connection.socket.write_all(&wire::request(stream, SERVICE, "Forward", event.request.clone())).await?;
    Ok(Frame::read(&mut connection.socket).await?.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_keeps_its_exits() {
        let event = |topic| Event { topic, request: Vec::new() };
        let mut queue: VecDeque<_> = (1..QUEUE_LEN_MAX).map(|_| event(TASK_EXIT_EVENT_TOPIC)).collect();
        assert!(enqueue(&mut queue, event("/tasks/start")).is_none());
        assert_eq!(enqueue(&mut queue, event(TASK_OOM_EVENT_TOPIC)).unwrap().topic, "/tasks/start");
        assert_eq!(enqueue(&mut queue, event("/tasks/paused")).unwrap().topic, "/tasks/paused");
        assert_eq!(queue.len(), QUEUE_LEN_MAX);
    }
}
