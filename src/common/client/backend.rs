//! The interface between a client and the API server.

use std::pin::Pin;

use futures_util::Stream;
use futures_util::future::BoxFuture;

use skiff_object::{Answer, Call, Event, Status};

/// The events of a watch. An error is the last item. After a normal end, watch again from the last revision; after
/// [`skiff_object::Reason::Expired`], list again.
pub type WatchStream = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;

/// Answers API calls: the API server in this process, or a remote one.
pub trait Backend: Send + Sync + 'static {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>>;

    /// Starts a watch. `call.verb` is [`skiff_object::Verb::Watch`].
    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>>;

    /// Whether no server with a quorum can be reached, so that reads may return saved state.
    fn is_offline(&self) -> bool {
        false
    }
}
