//! How long the caller of a request still waits for it.
//!
//! A request is never dropped halfway. It asks its context at each wait, so that it can clean up in order.

use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::error::{Error, Result};

#[derive(Clone)]
pub struct Context {
    deadline: Option<Instant>,
    /// Its sender is dropped when the caller hangs up.
    connection: Option<watch::Receiver<()>>,
    /// Its sender is dropped when a later request makes this one pointless.
    purpose: Option<watch::Receiver<()>>,
}

impl Context {
    pub fn of_request(timeout_ns: i64, connection: watch::Receiver<()>) -> Context {
        let timeout = (timeout_ns != 0).then(|| Duration::from_nanos(timeout_ns.max(0).unsigned_abs()));
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Context { deadline, connection: Some(connection), purpose: None }
    }

    /// For work that goes on whether or not somebody waits.
    pub fn detached(timeout: Duration) -> Context {
        Context { deadline: Some(Instant::now() + timeout), connection: None, purpose: None }
    }

    /// Also ends when `purpose` is dropped.
    pub fn as_long_as(&self, purpose: &watch::Sender<()>) -> Context {
        Context { purpose: Some(purpose.subscribe()), ..self.clone() }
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
        if self.connection.iter().chain(&self.purpose).any(|receiver| receiver.has_changed().is_err()) {
            return Err(Error::Cancelled);
        }
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            Err(Error::DeadlineExceeded)
        } else {
            Ok(())
        }
    }

    async fn ended(&self) -> Error {
        let expired = async {
            let Some(deadline) = self.deadline else { return pending().await };
            sleep_until(deadline).await;
        };
        tokio::select! {
            () = dropped(self.connection.clone()) => Error::Cancelled,
            () = dropped(self.purpose.clone()) => Error::Cancelled,
            () = expired => Error::DeadlineExceeded,
        }
    }
}

async fn dropped(receiver: Option<watch::Receiver<()>>) {
    let Some(mut receiver) = receiver else { return pending().await };
    while receiver.changed().await.is_ok() {}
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
