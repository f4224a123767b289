//! `emptyDir` volumes.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use super::mounts;
use skiff_object::StringMap;
use skiff_object::quantity::Quantity;
use skiff_pod::huge_pages;
use skiff_pod::spec::{EmptyDir, NodePod};
use skiff_pod::totals::{self, whole};

const HUGE_PAGES: &str = "HugePages";

/// The storage medium.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    Disk,
    /// tmpfs; also used for Secrets.
    Memory {
        size_bytes: u64,
    },
    HugePages {
        page_bytes: u64,
    },
}

impl Medium {
    /// Parses the medium of an `emptyDir`.
    pub fn of(dir: &EmptyDir, pod: &NodePod, allocatable: &StringMap) -> Result<Self, String> {
        match dir.medium.as_str() {
            "" => Ok(Self::Disk),
            "Memory" => Ok(Self::memory(dir.size_limit.as_deref(), pod, allocatable)),
            medium if medium.starts_with(HUGE_PAGES) => {
                page_size(medium, pod).map(|page_bytes| Self::HugePages { page_bytes })
            }
            medium => Err(format!("unknown storage medium {medium:?}")),
        }
    }

    /// tmpfs with the minimum of Node Allocatable, the pod's memory limit and `sizeLimit`.
    pub fn memory(limit: Option<&str>, pod: &NodePod, allocatable: &StringMap) -> Self {
        let own = limit.and_then(|text| Quantity::parse(text).ok()).map(|limit| limit.value() as u64);
        let of_pod = totals::memory_limit(&pod.spec).map(|bytes| bytes as u64);
        let limits = [own, of_pod].into_iter().flatten().filter(|bytes| *bytes > 0);
        Self::Memory { size_bytes: limits.fold(whole(allocatable, "memory") as u64, u64::min) }
    }
}

/// The page size of `medium`, or of the containers' huge page requests.
fn page_size(medium: &str, pod: &NodePod) -> Result<u64, String> {
    let bytes = |text: &str| Quantity::parse(text).ok().map(|size| size.value() as u64);
    let named = match medium.strip_prefix(HUGE_PAGES).unwrap_or_default() {
        "" => None,
        size => {
            let size = size.strip_prefix('-').and_then(bytes);
            Some(size.ok_or_else(|| format!("unknown storage medium {medium:?}"))?)
        }
    };
    let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers).map(|one| &one.resources);
    let requests = pod.spec.resources.iter().chain(containers).flat_map(|resources| resources.requests.iter());
    let mut sizes: Vec<u64> = requests.filter_map(|(name, _)| huge_pages::page_size(name)).collect();
    sizes.retain(|size| named.is_none_or(|named| named == *size));
    sizes.sort_unstable();
    sizes.dedup();
    match sizes.as_slice() {
        [] => Err(format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )),
        [size] => Ok(*size),
        [..] => Err(format!("medium: {medium} can't be used if container requests multiple huge page sizes")),
    }
}

/// Creates `dir`, writable for everyone and owned by `group`, unless it exists.
pub fn make(dir: &Path, medium: Medium, group: Option<u32>) -> io::Result<()> {
    match medium {
        Medium::Disk if dir.exists() => return Ok(()),
        Medium::Disk => (),
        // The mount table grows with the pods, and a new pod's directory cannot be in it.
        _ if dir.try_exists()? && mounts::is_mounted(dir)? => return Ok(()),
        _ => fs::create_dir_all(dir)?,
    }
    match medium {
        Medium::Disk => make_on_disk(dir, group),
        Medium::Memory { size_bytes } => mounts::tmpfs(dir, size_bytes, group),
        Medium::HugePages { page_bytes } => mounts::huge_pages(dir, page_bytes, group),
    }
}

/// Rename the directory after setting owner and mode, since an existing one is considered complete.
fn make_on_disk(dir: &Path, group: Option<u32>) -> io::Result<()> {
    let mut draft = dir.as_os_str().to_owned();
    draft.push("..new");
    fs::create_dir_all(&draft)?;
    if group.is_some() {
        chown(&draft, None, group)?;
    }
    fs::set_permissions(&draft, Permissions::from_mode(if group.is_some() { 0o2777 } else { 0o777 }))?;
    fs::rename(draft, dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use serde_json::json;

    use super::*;

    fn medium(medium: &str, limit: Option<&str>, resources: serde_json::Value) -> Result<Medium, String> {
        let pod =
            json!({"spec": {"containers": [{"name": "c", "resources": {"requests": resources, "limits": resources}}]}});
        let dir = EmptyDir { medium: medium.into(), size_limit: limit.map(str::to_owned) };
        Medium::of(&dir, &serde_json::from_value(pod).unwrap(), &StringMap::from([("memory", "1Gi")]))
    }

    #[test]
    fn a_memory_volume_is_sized_by_the_smallest_limit() {
        let size = |limit, resources| match medium("Memory", limit, resources) {
            Ok(Medium::Memory { size_bytes }) => size_bytes >> 20,
            other => panic!("{other:?}"),
        };
        assert_eq!(size(None, json!({})), 1024);
        assert_eq!(size(None, json!({"memory": "64Mi"})), 64);
        assert_eq!(size(Some("8Mi"), json!({"memory": "64Mi"})), 8);
        assert_eq!(size(Some("4Gi"), json!({})), 1024);
    }

    #[test]
    fn huge_pages_are_as_large_as_those_that_are_requested() {
        let two = json!({"hugepages-2Mi": "4Mi"});
        assert_eq!(medium("HugePages", None, two.clone()), Ok(Medium::HugePages { page_bytes: 2 << 20 }));
        assert_eq!(medium("HugePages-2Mi", None, two.clone()), Ok(Medium::HugePages { page_bytes: 2 << 20 }));
        assert!(medium("HugePages-1Gi", None, two).unwrap_err().contains("no resource request"));
        assert!(medium("HugePages", None, json!({})).unwrap_err().contains("no resource request"));
        let both = json!({"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"});
        assert!(medium("HugePages", None, both).unwrap_err().contains("multiple huge page sizes"));
        assert!(medium("Floppy", None, json!({})).unwrap_err().contains("unknown storage medium"));
    }

    #[test]
    fn a_directory_is_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        make(&path, Medium::Disk, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o777);
        fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
        make(&path, Medium::Disk, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o700, "it is the pod's now");
    }
}
