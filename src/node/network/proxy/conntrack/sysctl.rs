//! Sets kube-proxy's conntrack limits and timeouts.
//!
//! Higher limits, and timeouts that the administrator has changed, are kept.

use std::fs;
use std::path::Path;

enum When {
    Lower,
    /// The parameter has this kernel default.
    Default(u32),
}

const ENTRIES_PER_CORE: u32 = 32_768;
/// The kernel sizes the table by memory, down to a few thousand connections on small machines.
const ENTRIES_MIN: u32 = 131_072;
const ENTRIES_MAX: u32 = 1_048_576;

fn parameters(cores: u32) -> [(&'static str, u32, When); 4] {
    let entries = cores.saturating_mul(ENTRIES_PER_CORE).clamp(ENTRIES_MIN, ENTRIES_MAX);
    [
        ("nf_conntrack_max", entries, When::Lower),
        ("nf_conntrack_buckets", entries / 4, When::Lower),
        ("nf_conntrack_tcp_timeout_established", 86_400, When::Default(432_000)),
        // Otherwise a half-closed connection loses its NAT entry after a minute of silence.
        ("nf_conntrack_tcp_timeout_close_wait", 3_600, When::Default(60)),
    ]
}

/// Call after the first NAT rule has loaded the conntrack module. Failures are only logged: in a container, some of the
/// parameters are read-only.
pub fn configure() {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    configure_in(Path::new("/proc/sys/net/netfilter"), cores);
}

fn configure_in(directory: &Path, cores: u32) {
    for (name, value, when) in &parameters(cores) {
        let path = directory.join(name);
        let current = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<u32>().ok());
        let is_due = current.is_some_and(|current| match when {
            When::Lower => current < *value,
            When::Default(default) => current == *default,
        });
        if is_due && let Err(error) = fs::write(&path, value.to_string()) {
            tracing::info!(%error, "cannot set net.netfilter.{name}={value}; set it on the host");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(name: &str, value: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(format!("nf_conntrack_{name}"));
        fs::write(&path, value).unwrap();
        configure_in(directory.path(), 2);
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn kernel_defaults_are_replaced_and_custom_values_stay() {
        assert_eq!(configured("max", "4096\n"), "131072");
        assert_eq!(configured("max", "262144\n"), "262144\n");
        assert_eq!(configured("tcp_timeout_close_wait", "60\n"), "3600");
        assert_eq!(configured("tcp_timeout_close_wait", "120\n"), "120\n");
    }

    #[test]
    fn the_table_grows_with_the_cores_up_to_a_limit() {
        assert_eq!([1, 16, 256].map(|cores| parameters(cores)[0].1), [131_072, 524_288, 1_048_576]);
    }
}
