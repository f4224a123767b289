//! Pauses or ends tasks from the outside, as SIGSTOP or a power cut would. Only the simulator uses it.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

/// Controls the tasks that run behind it. Clones control the same tasks.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    state: State,
    /// Wakers of the tasks, which are notified of every change.
    wakers: BTreeMap<u64, Waker>,
    last: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// Tasks are paused.
    Shut,
    /// Tasks were dropped.
    Gone,
}

impl Gate {
    pub fn open(&self) {
        self.turn(State::Open);
    }

    pub fn shut(&self) {
        self.turn(State::Shut);
    }

    /// Drops every task without running it again.
    pub fn end(&self) {
        self.turn(State::Gone);
    }

    /// Runs `task` under the control of this gate.
    pub async fn pass(self, task: impl Future<Output = ()>) {
        let mut task = std::pin::pin!(task);
        let place = self.enter();
        poll_fn(|context| {
            let state = {
                let mut inner = self.lock();
                inner.wakers.insert(place, context.waker().clone());
                inner.state
            };
            match state {
                State::Open => task.as_mut().poll(context),
                State::Shut => Poll::Pending,
                State::Gone => Poll::Ready(()),
            }
        })
        .await;
        self.lock().wakers.remove(&place);
    }

    fn enter(&self) -> u64 {
        let mut inner = self.lock();
        inner.last += 1;
        inner.last
    }

    fn turn(&self, state: State) {
        let wakers: Vec<Waker> = {
            let mut inner = self.lock();
            if inner.state == State::Gone {
                return;
            }
            inner.state = state;
            inner.wakers.values().cloned().collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Scope;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_closed_gate_pauses_its_task_and_a_dropped_one_cancels_it() {
        struct DropCounter(Arc<AtomicU32>);
        impl Drop for DropCounter {
            fn drop(&mut self) {
                self.0.fetch_add(1000, Ordering::SeqCst);
            }
        }
        let (gate, count) = (Gate::default(), Arc::new(AtomicU32::new(0)));
        let scope = Scope::behind("test", gate.clone());
        let guard = DropCounter(count.clone());
        scope.child("child").spawn("counts", async move {
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
                guard.0.fetch_add(1, Ordering::SeqCst);
            }
        });
        tokio::time::sleep(Duration::from_millis(105)).await;
        gate.shut();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(count.load(Ordering::SeqCst), 10);
        gate.open();
        tokio::time::sleep(Duration::from_millis(25)).await;
        assert!((12..14).contains(&count.load(Ordering::SeqCst)));
        gate.end();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(count.load(Ordering::SeqCst) >= 1000);
    }
}
