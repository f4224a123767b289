//! CPU usage between successive readings, for the Summary API's `usageNanoCores`.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

/// Readings that are closer together would mostly measure the reading itself.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// The ID of the node. Pods have their UID, and containers their ID.
pub const NODE: &str = "";

/// Holds only the IDs of the last update.
#[derive(Default)]
pub struct CpuRates(Mutex<HashMap<String, Reading>>);

#[derive(Clone, Copy)]
struct Reading {
    at: Duration,
    cpu_nanos: u64,
    nano_cores: Option<u64>,
}

impl CpuRates {
    /// Takes the cumulative CPU time of everything that runs.
    pub fn update<'a>(&self, readings: impl Iterator<Item = (&'a str, u64)>, at: Duration) {
        let mut known = self.0.lock();
        let next = |id: &str, cpu_nanos: u64| match known.get(id) {
            Some(last) if at < last.at + WINDOW_MIN => *last,
            last => {
                let rate = |last: &Reading| {
                    Some((cpu_nanos.checked_sub(last.cpu_nanos)? as f64 / (at - last.at).as_secs_f64()) as u64)
                };
                Reading { at, cpu_nanos, nano_cores: last.and_then(rate) }
            }
        };
        *known = readings.map(|(id, cpu_nanos)| (id.to_owned(), next(id, cpu_nanos))).collect();
    }

    /// `None` before the second reading.
    pub(crate) fn nano_cores(&self, id: &str) -> Option<u64> {
        self.0.lock().get(id)?.nano_cores
    }
}
