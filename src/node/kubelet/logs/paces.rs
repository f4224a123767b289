//! Predicts when the first log will be due for rotation, from how fast each one has grown. Pure.

use std::collections::HashMap;
use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_secs(10);

pub struct LogSize {
    pub container: String,
    pub bytes: u64,
    /// A new file begins now.
    pub is_rotated: bool,
}

#[derive(Default)]
pub struct Paces {
    /// The size of each container's current file at the last look.
    bytes: HashMap<String, u64>,
    looked_at: Duration,
    pause: Duration,
}

impl Paces {
    /// The pause at most doubles, so a writer that takes a breath is still watched.
    pub fn next_pause(&mut self, sizes: Vec<LogSize>, bytes_max: u64, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.looked_at);
        let left = |log: &LogSize| if log.is_rotated { 0 } else { log.bytes };
        let until_full = sizes.iter().filter_map(|log| {
            // A new container has written its bytes in an unknown time.
            let Some(before) = self.bytes.get(&log.container) else { return Some(Duration::ZERO) };
            let grown = log.bytes.checked_sub(*before).filter(|grown| *grown > 0)?;
            Duration::try_from_secs_f64(passed.as_secs_f64() * (bytes_max - left(log)) as f64 / grown as f64).ok()
        });
        self.pause = until_full.fold(self.pause.max(passed).saturating_mul(2), Duration::min).min(PAUSE_MAX);

        self.bytes = sizes.iter().map(|log| (log.container.clone(), left(log))).collect();
        self.looked_at = now;
        self.pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the largest file of a log with a limit of 1,000 bytes.
    fn largest(bytes_per_sec: f64) -> u64 {
        let mut paces = Paces::default();
        let mut now = Duration::ZERO;
        let mut bytes = 0;
        let mut largest = 0;
        for _ in 0..200 {
            let is_rotated = bytes > 1_000;
            let pause = paces.next_pause(vec![LogSize { container: "c".into(), bytes, is_rotated }], 1_000, now);
            let pause = pause.max(Duration::from_millis(50));
            bytes = if is_rotated { 0 } else { bytes } + (pause.as_secs_f64() * bytes_per_sec).ceil() as u64;
            largest = largest.max(bytes);
            now += pause;
        }
        largest
    }

    #[test]
    fn a_steady_writer_stays_near_its_limit() {
        for bytes_per_sec in [20.0, 300.0, 3_000.0] {
            assert!((1_000..1_300).contains(&largest(bytes_per_sec)), "{bytes_per_sec}: {}", largest(bytes_per_sec));
        }
    }
}
