//! Eviction signals and thresholds. Pure.

use std::fmt;
use std::str::FromStr;

use skiff_object::quantity::Quantity;

/// A resource under pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shared {
    Memory,
    Disk,
    Inodes,
    Pids,
}

impl Shared {
    pub(crate) fn is_on_disk(self) -> bool {
        matches!(self, Self::Disk | Self::Inodes)
    }

    /// The resource name in eviction messages.
    pub fn resource(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Pids => "pids",
        }
    }
}

/// An eviction signal.
#[derive(Debug, PartialEq, Eq)]
pub struct Signal {
    pub name: &'static str,
    pub shared: Shared,
}

pub static MEMORY: Signal = Signal { name: "memory.available", shared: Shared::Memory };
pub(crate) static NODE_DISK: Signal = Signal { name: "nodefs.available", shared: Shared::Disk };
pub(crate) static NODE_INODES: Signal = Signal { name: "nodefs.inodesFree", shared: Shared::Inodes };
pub(crate) static IMAGE_DISK: Signal = Signal { name: "imagefs.available", shared: Shared::Disk };
pub(crate) static IMAGE_INODES: Signal = Signal { name: "imagefs.inodesFree", shared: Shared::Inodes };
pub(crate) static PIDS: Signal = Signal { name: "pid.available", shared: Shared::Pids };
static SIGNALS: [&Signal; 6] = [&MEMORY, &NODE_DISK, &NODE_INODES, &IMAGE_DISK, &IMAGE_INODES, &PIDS];

impl Signal {
    pub fn named(name: &str) -> Option<&'static Self> {
        SIGNALS.into_iter().find(|signal| signal.name == name.trim())
    }
}

/// The value of a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThresholdValue {
    Amount(u64),
    /// Part of the capacity, in units of 0.01 %.
    Share(u64),
}

impl ThresholdValue {
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Share(share) => (u128::from(capacity) * u128::from(share) / 10_000) as u64,
        }
    }
}

/// An eviction threshold, such as `memory.available<100Mi` or `nodefs.available<5%`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threshold {
    pub signal: &'static Signal,
    pub least: ThresholdValue,
}

impl Threshold {
    /// Default thresholds. For disks 5 %, since upstream's 10 and 15 % are much on small machines.
    pub fn defaults() -> Vec<Self> {
        let least = |signal: &Signal| {
            if *signal == MEMORY { ThresholdValue::Amount(100 << 20) } else { ThresholdValue::Share(500) }
        };
        SIGNALS
            .into_iter()
            .filter(|signal| **signal != PIDS)
            .map(|signal| Self { signal, least: least(signal) })
            .collect()
    }
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || {
            let names = SIGNALS.map(|signal| signal.name).join(", ");
            format!(
                "want SIGNAL<QUANTITY or SIGNAL<PERCENT%, such as memory.available<100Mi, with SIGNAL one of {names}"
            )
        };
        let (name, least) = text.split_once('<').ok_or_else(wanted)?;
        let signal = Signal::named(name).ok_or_else(wanted)?;
        let share = |text: &str| {
            let percent: f64 = text.trim().parse().ok()?;
            (0.0..=100.0).contains(&percent).then(|| ThresholdValue::Share((percent * 100.0).round() as u64))
        };
        let least = match least.trim().strip_suffix('%') {
            Some(percent) => share(percent),
            None => Quantity::parse(least.trim())
                .ok()
                .filter(|one| !one.is_negative())
                .map(|one| ThresholdValue::Amount(one.value() as u64)),
        };
        Ok(Self { signal, least: least.ok_or_else(wanted)? })
    }
}

/// The value in the syntax of `--eviction-hard`.
impl fmt::Display for ThresholdValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Amount(amount) => f.write_str(&bytes(*amount)),
            Self::Share(share) => write!(f, "{}%", *share as f64 / 100.0),
        }
    }
}

/// The current value of a signal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub threshold: Threshold,
    pub available: u64,
    pub capacity: u64,
}

impl Observed {
    fn least(&self) -> u64 {
        self.threshold.least.of(self.capacity)
    }

    pub fn missing(&self) -> u64 {
        self.least().saturating_sub(self.available)
    }

    pub fn is_short(&self) -> bool {
        self.capacity > 0 && self.available < self.least()
    }

    pub fn shared(&self) -> Shared {
        self.threshold.signal.shared
    }

    /// The eviction message.
    pub fn message(&self) -> String {
        let amount = |number: u64| match self.shared() {
            Shared::Inodes | Shared::Pids => number.to_string(),
            _ => bytes(number),
        };
        format!(
            "The node was low on resource: {}. Threshold quantity: {}, available: {}. ",
            self.shared().resource(),
            amount(self.least()),
            amount(self.available)
        )
    }
}

/// Formats bytes as a quantity.
pub fn bytes(number: u64) -> String {
    Quantity::from_bytes(i64::try_from(number).unwrap_or(i64::MAX)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(threshold: &str, available: u64, capacity: u64) -> Observed {
        Observed { threshold: threshold.parse().unwrap(), available, capacity }
    }

    #[test]
    fn a_signal_below_its_threshold_is_reported_with_quantities() {
        assert!(!observed("memory.available<100Mi", 100 << 20, 1 << 30).is_short());
        let short = observed("memory.available<100Mi", 50 << 20, 1 << 30);
        assert!(short.is_short());
        assert_eq!(
            short.message(),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. "
        );
        assert!(
            observed("nodefs.available<5%", 4, 100).is_short() && !observed("nodefs.available<5%", 5, 100).is_short()
        );
        assert!(!observed("nodefs.inodesFree<5%", 0, 0).is_short(), "some file systems count none");
    }

    #[test]
    fn thresholds_are_read_as_the_kubelet_reads_them() {
        let read = |text: &str| text.parse::<Threshold>().map(|one| format!("{}<{}", one.signal.name, one.least));
        assert_eq!(read("memory.available < 1.5Gi").unwrap(), "memory.available<1536Mi");
        assert_eq!(read("imagefs.inodesFree<7.5%").unwrap(), "imagefs.inodesFree<7.5%");
        for wrong in
            ["memory.available", "memory<1Gi", "memory.available<-1", "memory.available<101%", "memory.available<x"]
        {
            assert!(read(wrong).unwrap_err().contains("memory.available, nodefs.available"), "{wrong}");
        }
        let defaults: Vec<String> = Threshold::defaults().iter().map(|one| one.least.to_string()).collect();
        assert_eq!(defaults, ["100Mi", "5%", "5%", "5%", "5%"]);
    }
}
