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

    /// For steps that are better not begun than interrupted.
    pub fn check(&self) -> Result<()> {
        if self.connection.as_ref().is_some_and(|connection| connection.has_changed().is_err()) {
            return Err(Error::Cancelled);
        }
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            Err(Error::DeadlineExceeded)
        } else {
            Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wait_ends_with_the_deadline_or_the_connection() {
        let connection = watch::Sender::new(());
        let expired = Context::of_request(-1, connection.subscribe());
        assert_eq!(expired.wait(pending::<()>()).await, Err(Error::DeadlineExceeded));
        assert_eq!(expired.wait(async { 7 }).await, Ok(7));

        let unlimited = Context::of_request(0, connection.subscribe());
        assert_eq!(unlimited.check(), Ok(()));
        drop(connection);
        assert_eq!(unlimited.check(), Err(Error::Cancelled));
        assert_eq!(unlimited.wait(pending::<()>()).await, Err(Error::Cancelled));
    }
}
