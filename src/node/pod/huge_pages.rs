//! Huge pages: capacity of the machine and names of page sizes.

use std::fs;
use std::path::Path;

use skiff_object::quantity::Quantity;

const SIZES: &str = "/sys/kernel/mm/hugepages";
const RESOURCE: &str = "hugepages-";

/// Preallocated huge pages of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HugePages {
    pub page_bytes: u64,
    pub count: u64,
}

impl HugePages {
    /// Reads the preallocated huge pages of each supported size.
    pub fn read() -> Vec<Self> {
        Self::read_at(Path::new(SIZES))
    }

    fn read_at(dir: &Path) -> Vec<Self> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let one = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let kib: u64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
            let count = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
            Some(Self { page_bytes: kib * 1024, count })
        };
        let mut all: Vec<Self> = entries.filter_map(one).collect();
        all.sort_by_key(|pages| pages.page_bytes);
        all
    }

    /// The resource name, such as `hugepages-2Mi`.
    pub fn resource(&self) -> String {
        format!("{RESOURCE}{}", binary(self.page_bytes, ["Ki", "Mi", "Gi"]))
    }

    /// The capacity as a quantity.
    pub fn amount(&self) -> String {
        binary(self.page_bytes * self.count, ["Ki", "Mi", "Gi"])
    }

    pub fn bytes(&self) -> u64 {
        self.page_bytes * self.count
    }
}

/// The page size in bytes of a `hugepages-<size>` resource.
pub fn page_size(resource: &str) -> Option<u64> {
    Some(Quantity::parse(resource.strip_prefix(RESOURCE)?).ok()?.value() as u64)
}

/// The page size as in the names of cgroup files, such as `2MB`.
pub fn kernel_size(page_bytes: u64) -> String {
    binary(page_bytes, ["KB", "MB", "GB"])
}

fn binary(bytes: u64, units: [&str; 3]) -> String {
    let unit = (1..=3u32).rev().find(|power| bytes > 0 && bytes.is_multiple_of(1 << (10 * power)));
    match unit {
        Some(power) => format!("{}{}", bytes >> (10 * power), units[power as usize - 1]),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_sizes_and_counts_are_read_from_the_kernel() {
        let dir = tempfile::tempdir().unwrap();
        for (name, count) in [("hugepages-2048kB", "8\n"), ("hugepages-1048576kB", "0\n"), ("other", "1")] {
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::write(dir.path().join(name).join("nr_hugepages"), count).unwrap();
        }
        let found = HugePages::read_at(dir.path());
        let shown: Vec<_> = found.iter().map(|pages| (pages.resource(), pages.amount())).collect();
        assert_eq!(shown, [("hugepages-2Mi".into(), "16Mi".into()), ("hugepages-1Gi".into(), "0".into())]);
        assert_eq!(page_size("hugepages-2Mi"), Some(2 << 20));
        assert_eq!((kernel_size(64 << 10), kernel_size(1 << 30)), ("64KB".into(), "1GB".into()));
    }
}
