//! Wakes the many watchers of a range a few at a time, and lets other tasks run in between.
//!
//! Woken all at once, they would fill the run queue, and every request would wait until the last one has been served.
//! This way writes go on, and a watcher whose turn comes finds several events, which it sends together.

use std::collections::VecDeque;
use std::task::Waker;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// How many watchers are woken at once.
pub(super) const TURN_LEN: usize = 16;

#[derive(Default)]
pub(super) struct FanOut {
    /// At most one waker for each watcher, unless it polls without being woken. `None` while [`FanOut::run`] does not run.
    pending: Mutex<Option<VecDeque<Waker>>>,
    added: Notify,
}

/// Wakes those that are left when [`FanOut::run`] is dropped.
struct Running<'a>(&'a FanOut);

impl FanOut {
    pub fn wake(&self, wakers: impl Iterator<Item = Waker>) {
        let mut pending = self.lock();
        if let Some(pending) = &mut *pending {
            pending.extend(wakers);
            self.added.notify_one();
            return;
        }
        drop(pending);
        wakers.for_each(Waker::wake);
    }

    /// Never returns. Without it, all watchers are woken at once.
    pub async fn run(&self) {
        *self.lock() = Some(VecDeque::new());
        let _running = Running(self);
        loop {
            let turn = self.next_turn();
            if turn.is_empty() {
                self.added.notified().await;
            } else {
                turn.into_iter().for_each(Waker::wake);
                tokio::task::yield_now().await;
            }
        }
    }

    fn next_turn(&self) -> Vec<Waker> {
        let mut pending = self.lock();
        let Some(pending) = &mut *pending else { return Vec::new() };
        pending.drain(..pending.len().min(TURN_LEN)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Option<VecDeque<Waker>>> {
        self.pending.lock()
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let left = self.0.lock().take();
        left.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn watchers_are_woken_in_turns_and_none_is_forgotten() {
        let fan_out = FanOut::default();
        let woken = Arc::new(Woken::default());
        let wake = |count| fan_out.wake(std::iter::repeat_n(Waker::from(woken.clone()), count));
        let newly_woken = || woken.0.swap(0, Ordering::SeqCst);

        let mut running = Box::pin(fan_out.run());
        assert!(running.as_mut().now_or_never().is_none());
        wake(2 * TURN_LEN + 3);
        assert_eq!(newly_woken(), 0);
        for _ in 0..2 {
            assert!(running.as_mut().now_or_never().is_none());
            assert_eq!(newly_woken(), TURN_LEN);
        }

        drop(running);
        assert_eq!(newly_woken(), 3);
        wake(100);
        assert_eq!(newly_woken(), 100);
    }
}
