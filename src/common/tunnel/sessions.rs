//! The server's side: which nodes have a session with this server, and connections through them.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::{Connection, DialRequest, HANG_UP};

/// Maximum sessions per node. An agent may reconnect before the server detects that its old session is dead.
const SESSIONS_PER_NODE_MAX: usize = 4;
/// Maximum pending dial requests.
const PENDING_MAX: usize = 256;

/// The sessions of all nodes. There is one instance per process.
#[derive(Default)]
pub struct Sessions {
    nodes: Mutex<HashMap<String, Vec<Arc<Shared>>>>,
    last_id: AtomicU64,
}

struct Shared {
    id: u64,
    requests: mpsc::Sender<DialRequest>,
    pending: Mutex<HashMap<u64, oneshot::Sender<io::Result<Connection>>>>,
}

/// A node's session, which yields dial requests. Dropping it ends the session.
pub struct Session {
    sessions: Arc<Sessions>,
    node: String,
    id: u64,
    requests: mpsc::Receiver<DialRequest>,
}

impl Sessions {
    /// Opens a session with a node. Older ones remain for their pending requests.
    pub fn begin(self: &Arc<Self>, node: &str) -> Session {
        let id = self.next_id();
        let (sender, requests) = mpsc::channel(PENDING_MAX);
        let mut nodes = self.nodes.lock();
        let of_node = nodes.entry(node.to_owned()).or_default();
        of_node.push(Arc::new(Shared { id, requests: sender, pending: Mutex::default() }));
        if of_node.len() > SESSIONS_PER_NODE_MAX {
            of_node.remove(0);
        }
        Session { sessions: self.clone(), node: node.to_owned(), id, requests }
    }

    pub fn has(&self, node: &str) -> bool {
        self.nodes.lock().contains_key(node)
    }

    /// How many nodes have a session.
    pub fn count(&self) -> usize {
        self.nodes.lock().len()
    }

    /// Dials `target` on a node. Returns `None` if the node has no session. The caller sets the timeout.
    pub async fn dial(&self, node: &str, target: &str) -> Option<io::Result<Connection>> {
        let mut before = u64::MAX;
        loop {
            // Try the newest first: older sessions may be dead but undetected.
            let session = {
                let nodes = self.nodes.lock();
                nodes.get(node)?.iter().rev().find(|session| session.id < before)?.clone()
            };
            match session.dial(DialRequest { id: self.next_id(), target: target.to_owned() }).await {
                Some(answer) => return Some(answer),
                None => before = session.id,
            }
        }
    }

    /// Delivers an agent's connection or dial error. Returns false if the request was cancelled.
    pub fn deliver(&self, node: &str, id: u64, connected: io::Result<Connection>) -> bool {
        let of_node = self.nodes.lock().get(node).cloned().unwrap_or_default();
        let waiting = of_node.iter().find_map(|session| session.pending.lock().remove(&id));
        waiting.is_some_and(|waiting| waiting.send(connected).is_ok())
    }

    /// Returns a guard that tells the agent of the end of its connection `id` when it is dropped.
    pub fn hang_up_on_drop(self: &Arc<Self>, node: &str, id: u64) -> impl Send + use<> {
        HangUp { sessions: self.clone(), node: node.to_owned(), id }
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn end(&self, node: &str, id: u64) {
        let mut nodes = self.nodes.lock();
        if let Some(of_node) = nodes.get_mut(node) {
            of_node.retain(|session| session.id != id);
            if of_node.is_empty() {
                nodes.remove(node);
            }
        }
    }
}

impl Shared {
    /// `None` if the session ended before the agent answered.
    async fn dial(&self, request: DialRequest) -> Option<io::Result<Connection>> {
        let (sender, connected) = oneshot::channel();
        let _waiting = PendingDial { session: self, id: request.id };
        {
            let mut pending = self.pending.lock();
            if pending.len() >= PENDING_MAX {
                let why = "too many pending connections to this node";
                return Some(Err(io::Error::other(why)));
            }
            pending.insert(request.id, sender);
        }
        self.requests.send(request).await.ok()?;
        tokio::select! {
            connected = connected => connected.ok(),
            () = self.requests.closed() => None,
        }
    }
}

/// Removes a pending request on drop.
struct PendingDial<'a> {
    session: &'a Shared,
    id: u64,
}

impl Drop for PendingDial<'_> {
    fn drop(&mut self) {
        self.session.pending.lock().remove(&self.id);
    }
}

struct HangUp {
    sessions: Arc<Sessions>,
    node: String,
    id: u64,
}

impl Drop for HangUp {
    fn drop(&mut self) {
        if let Some(session) = self.sessions.nodes.lock().get(&self.node).and_then(|of_node| of_node.last()) {
            let _ = session.requests.try_send(DialRequest { id: self.id, target: HANG_UP.into() });
        }
    }
}

impl Session {
    /// The next dial request, or `None` once newer sessions have replaced this one.
    pub async fn next(&mut self) -> Option<DialRequest> {
        self.requests.recv().await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.sessions.end(&self.node, self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::{connection, outgoing, writer};

    fn connected(text: &'static [u8]) -> io::Result<Connection> {
        Ok(connection(outgoing(text), writer().0))
    }

    async fn read(connection: Option<io::Result<Connection>>) -> String {
        let mut text = String::new();
        connection.unwrap().unwrap().read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn an_agent_delivers_requested_connections() {
        let sessions = Arc::new(Sessions::default());
        assert!(sessions.dial("n", "kubelet").await.is_none());
        let mut session = sessions.begin("n");
        let agent = async {
            let request = session.next().await.unwrap();
            assert_eq!(request.target, "10.42.0.9:80");
            assert!(!sessions.deliver("other", request.id, connected(b"of another node")));
            assert!(sessions.deliver("n", request.id, connected(b"hello")));
            assert!(!sessions.deliver("n", request.id, connected(b"twice")));
            let request = session.next().await.unwrap();
            sessions.deliver("n", request.id, Err(io::Error::other("connection refused")));
        };
        let server = async {
            assert_eq!(read(sessions.dial("n", "10.42.0.9:80").await).await, "hello");
            let refused = sessions.dial("n", "10.42.0.9:81").await.unwrap().err().unwrap();
            assert_eq!(refused.to_string(), "connection refused");
        };
        tokio::join!(agent, server);
        drop(session);
        assert!(!sessions.has("n"));
    }

    #[tokio::test(start_paused = true)]
    async fn dial_requests_of_a_lost_session_fall_back_to_an_older_one() {
        let sessions = Arc::new(Sessions::default());
        let (mut old, new) = (sessions.begin("n"), sessions.begin("n"));
        let lose = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(new);
            let request = old.next().await.unwrap();
            assert!(sessions.deliver("n", request.id, connected(b"hello")));
        };
        let (read, ()) = tokio::join!(async { read(sessions.dial("n", "kubelet").await).await }, lose);
        assert_eq!(read, "hello");
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_dials_and_replaced_sessions_are_removed() {
        let sessions = Arc::new(Sessions::default());
        let mut session = sessions.begin("n");
        assert!(tokio::time::timeout(Duration::from_secs(1), sessions.dial("n", "kubelet")).await.is_err());
        let request = session.next().await.unwrap();
        assert!(!sessions.deliver("n", request.id, connected(b"late")));
        let sessions_of_node: Vec<Session> = (0..10).map(|_| sessions.begin("n")).collect();
        assert_eq!(session.next().await, None, "newer sessions replaced it");
        drop((session, sessions_of_node));
        assert_eq!(sessions.count(), 0);
    }
}
