//! Fits restic to its limits, so that it slows down instead of being killed.

use crate::process::Operation;
use skiff_volume_api::jobs::Limits;

const MIB: u64 = 1 << 20;
/// Opening a repository takes up to 60 MiB for scrypt alone.
const DEFAULT_MEMORY_BYTES_MIN: u64 = 192 * MIB;
const DEFAULT_MEMORY_BYTES_MAX: u64 = 4096 * MIB;
/// Each thread has a compressor, and buffers for chunks of up to 8 MiB.
const MEMORY_PER_THREAD_BYTES: u64 = 96 * MIB;
const SMALL_MEMORY_BYTES: u64 = 512 * MIB;
/// With two connections, a pack is stored about every minute at 1 Mbit/s. restic's five packs of 16 MiB would all be on
/// their way for 11 minutes, and all be sent again after an interruption.
const PACK_MIB: &str = "8";

#[derive(Clone, Copy, Debug)]
pub struct Sizing {
    pub limits: Limits,
    pub memory_bytes: u64,
    /// restic tries to stay below this amount of memory.
    target_bytes: u64,
    threads: u64,
}

impl Sizing {
    pub fn new(limits: Limits, machine_bytes: u64, cores: usize) -> Self {
        let default_bytes = (machine_bytes / 2).clamp(DEFAULT_MEMORY_BYTES_MIN, DEFAULT_MEMORY_BYTES_MAX);
        let memory_bytes = limits.memory_bytes.unwrap_or(default_bytes);

        let allowed_cores = limits.cpu_millis.map_or(u64::MAX, |millis| millis.div_ceil(1000).into());
        let threads = (cores as u64).min(allowed_cores).min(memory_bytes / MEMORY_PER_THREAD_BYTES).max(1);
        Self { limits, memory_bytes, target_bytes: memory_bytes, threads }
    }

    /// Aims at the memory that pods leave, since restic is stopped if it takes more. The limit stays.
    pub(crate) fn within(self, spare_bytes: u64) -> Self {
        // With less, the collector would run without a pause.
        let target_bytes = self.memory_bytes.min(spare_bytes.max(MEMORY_PER_THREAD_BYTES));
        Self { target_bytes, threads: self.threads.min(target_bytes / MEMORY_PER_THREAD_BYTES).max(1), ..self }
    }

    /// A version ignores the variables that it does not know, but not the flags.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        // The rest is for the program's code and the page cache.
        let heap_bytes = self.target_bytes / 3 * 2;
        let mut variables = vec![("GOMAXPROCS", self.threads.to_string()), ("GOMEMLIMIT", heap_bytes.to_string())];
        variables.push(("RESTIC_PACK_SIZE", PACK_MIB.into()));
        if self.is_small() {
            let readers = self.threads.min(2).to_string();
            variables.extend([("GOGC", "50".into()), ("RESTIC_READ_CONCURRENCY", readers)]);
        }
        variables
    }

    pub fn arguments(&self, operation: Operation) -> Vec<String> {
        let mut arguments = Vec::new();
        if self.is_small() || matches!(operation, Operation::Backup | Operation::Manage) {
            // The least that `prune` accepts.
            arguments.push("--option=rest.connections=2".to_owned());
        }
        if let Some(bytes) = self.limits.network_bytes_per_second {
            // 0 would be no limit, and restic counts bytes in an `int`.
            let kib = (bytes >> 10).clamp(1, (1 << 21) - 1);
            arguments.extend([format!("--limit-upload={kib}"), format!("--limit-download={kib}")]);
        }
        arguments
    }

    fn is_small(&self) -> bool {
        self.target_bytes < SMALL_MEMORY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_machine_gets_fewer_threads_and_a_large_one_restics_defaults() {
        let small = Sizing::new(Limits::default(), 512 * MIB, 4);
        assert_eq!([small.memory_bytes, small.threads], [256 * MIB, 2]);
        assert_eq!(small.arguments(Operation::Restore), ["--option=rest.connections=2"]);

        let large = Sizing::new(Limits::default(), 16_384 * MIB, 8);
        assert_eq!([large.memory_bytes, large.threads], [4096 * MIB, 8]);
        assert!(large.arguments(Operation::Restore).is_empty());
    }

    #[test]
    fn a_large_machine_that_pods_have_filled_is_treated_as_a_small_one() {
        let filled = Sizing::new(Limits::default(), 16_384 * MIB, 8).within(150 * MIB);
        assert_eq!([filled.memory_bytes, filled.threads], [4096 * MIB, 1]);
        assert!(filled.environment().contains(&("GOMEMLIMIT", (100 * MIB).to_string())) && filled.is_small());
    }

    #[test]
    fn tiny_limits_stay_limits() {
        let limits = Limits { cpu_millis: Some(100), network_bytes_per_second: Some(10), ..Limits::default() };
        let sizing = Sizing::new(limits, 4096 * MIB, 8);
        assert_eq!(sizing.threads, 1);
        assert_eq!(sizing.arguments(Operation::Restore), ["--limit-upload=1", "--limit-download=1"]);
    }
}
