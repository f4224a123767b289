//! How long the caller of a request still waits for it.
//!
//! A request is never dropped halfway. It asks its context at each wait, so that it can clean up in order.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::error::{Error, Result};

#[derive(Clone)]
pub struct Context {
    deadline: Option<Instant>,
    /// Its sender is dropped when the caller hangs up.
    connection: Option<watch::Receiver<()>>,
}

impl Context {
    pub fn of_request(timeout_ns: i64, connection: watch::Receiver<()>) -> Context {
        let timeout = (timeout_ns != 0).then(|| Duration::from_nanos(timeout_ns.max(0).unsigned_abs()));
        Context {
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
            connection: Some(connection),
        }
    }

    /// For work that goes on whether or not somebody waits.
    pub fn detached(timeout: Duration) -> Context {
        Context { deadline: Some(Instant::now() + timeout), connection: None }
    }

    pub fn at_most(&self, timeout: Duration) -> Context {
        let limit = Instant::now() + timeout;
        Context { deadline: Some(self.deadline.map_or(limit, |deadline| deadline.min(limit))), ..self.clone() }
    }

    /// Waits for `future` as long as the caller does. A result that is ready wins.
    pub async fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            output = future => Ok(output),
            error = self.ended() => Err(error),
        }
    }

    async fn ended(&self) -> Error {
        let hung_up = pin!(async {
            let Some(mut connection) = self.connection.clone() else { return pending().await };
            while connection.changed().await.is_ok() {}
        });
        match self.deadline {
            Some(deadline) => tokio::select! {
                () = hung_up => Error::Cancelled,
                () = sleep_until(deadline) => Error::DeadlineExceeded,
            },
            None => {
                hung_up.await;
                Error::Cancelled
            }
        }
    }
}
