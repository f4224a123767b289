//! Message transport between this server's Raft and the others.

use raft::eraftpb::Message;
use tokio::sync::mpsc;

use super::renewals::Renewals;

/// Maximum number of received messages waiting; Raft repeats dropped ones.
const INBOX_LEN_MAX: usize = 1_024;

/// Sends without waiting. Messages may be lost: Raft repeats what matters.
pub(crate) trait Transport: Send + 'static {
    fn send(&mut self, messages: Vec<Message>);

    /// Restricts sending to `members`.
    fn keep(&mut self, members: &dyn Fn(u64) -> bool);
}

/// Messages and events from the network.
#[expect(clippy::large_enum_variant, reason = "nearly all are messages")]
pub(crate) enum Incoming {
    Message(Message),
    /// Volatile writes of the leader.
    Renewals(Renewals),
    /// A message to this server was lost.
    Unreachable(u64),
}

/// Where a transport delivers received messages.
pub(crate) type Inbox = mpsc::Sender<Incoming>;

/// The driver's side of a transport.
pub(crate) struct Link {
    pub(super) out: Box<dyn Transport>,
    pub(super) inbox: mpsc::Receiver<Incoming>,
}

impl Link {
    pub fn new<T: Transport>(connect: impl FnOnce(Inbox) -> T) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_LEN_MAX);
        Self { out: Box::new(connect(sender)), inbox }
    }
}
