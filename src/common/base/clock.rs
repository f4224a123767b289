//! Time, as a dependency that tests and the simulator replace. Only this file reads the system clocks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use nix::sys::time::{TimeSpec, time_t};
use nix::sys::timer::{Expiration, TimerSetTimeFlags};
use nix::sys::timerfd::{ClockId, TimerFd, TimerFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::watch;

/// Wall-clock and monotonic time.
pub trait Clock: Send + Sync + 'static {
    /// Nanoseconds since the Unix epoch. Jumps when the machine's clock is set.
    fn wall_nanos(&self) -> i128;
    /// Monotonic time since an arbitrary moment.
    fn elapsed(&self) -> Duration;

    /// The CPU time that this thread has used. The system's clock needs a system call for it.
    fn thread_cpu_time(&self) -> Duration {
        self.elapsed()
    }

    /// Returns when the wall clock is set after the call, or the machine resumes from sleep. The default implementation
    /// never returns.
    fn set(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

pub type ClockRef = Arc<dyn Clock>;

/// The system clocks.
pub struct SystemClock(Instant);

impl SystemClock {
    pub fn shared() -> ClockRef {
        Arc::new(Self(Instant::now()))
    }
}

impl Clock for SystemClock {
    fn wall_nanos(&self) -> i128 {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        }
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn thread_cpu_time(&self) -> Duration {
        nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or_else(|_| self.elapsed(), Duration::from)
    }

    fn set(&self) -> BoxFuture<'static, ()> {
        let timer = cancelled_when_set();
        Box::pin(async move {
            match timer {
                Ok(timer) => drop(timer.readable().await),
                Err(error) => {
                    tracing::debug!(%error, "clock changes cannot be detected");
                    std::future::pending().await
                }
            }
        })
    }
}

/// A timer that never expires, and that the kernel cancels when the clock is set. Tokio's pipe receiver can wait for it
/// without `unsafe`.
fn cancelled_when_set() -> io::Result<Receiver> {
    let timer = TimerFd::new(ClockId::CLOCK_REALTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
    let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET;
    timer.set(Expiration::OneShot(TimeSpec::new(time_t::MAX, 0)), flags)?;
    Receiver::from_owned_fd_unchecked(timer.into())
}

/// A clock for tests, which advances only when told to.
pub struct ManualClock {
    start_nanos: i128,
    elapsed_nanos: AtomicU64,
    /// Sum of all changes of the wall clock.
    set_nanos: watch::Sender<i128>,
}

impl ManualClock {
    pub fn starting_at(start_nanos: i128) -> Arc<Self> {
        Arc::new(Self { start_nanos, elapsed_nanos: AtomicU64::new(0), set_nanos: watch::Sender::new(0) })
    }

    /// Sets the wall clock forward, or back if `secs` is negative.
    pub fn step(&self, secs: i64) {
        self.set_nanos.send_modify(|nanos| *nanos += i128::from(secs) * 1_000_000_000);
    }

    pub fn advance(&self, by: Duration) {
        self.elapsed_nanos.fetch_add(by.as_nanos() as u64, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn wall_nanos(&self) -> i128 {
        self.start_nanos + i128::from(self.elapsed_nanos.load(Ordering::SeqCst)) + *self.set_nanos.borrow()
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.elapsed_nanos.load(Ordering::SeqCst))
    }

    fn set(&self) -> BoxFuture<'static, ()> {
        let mut sets = self.set_nanos.subscribe();
        Box::pin(async move { drop(sets.changed().await) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unchanged_clock_reports_no_change() {
        let set = SystemClock::shared().set();
        assert!(tokio::time::timeout(Duration::from_millis(50), set).await.is_err());
        assert!(cancelled_when_set().is_ok(), "clock changes must be detectable");
    }
}
