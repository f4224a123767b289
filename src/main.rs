//! The executable: runs a subcommand, or a child process, the CNI plugin or a client such as kubectl if it is called by that name.

use std::process::ExitCode;

use skiff::cmd;
use skiff_config::local::Installation;
use skiff_kubelet::evict::memory::watchdog;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A transparent huge page keeps 2 MiB resident for one live allocation. Containers would inherit `PR_SET_THP_DISABLE`.
#[cfg(not(target_arch = "arm"))]
macro_rules! no_huge_pages {
    () => {
        "thp:never,"
    };
}

/// On 32-bit ARM, jemalloc lacks the option and would complain at each start.
#[cfg(target_arch = "arm")]
macro_rules! no_huge_pages {
    () => {
        ""
    };
}

/// jemalloc reads this C string before `main`; `_RJEM_MALLOC_CONF` overrides it. `docs/development/design/memory.md`
/// has the reasons.
#[expect(unsafe_code, reason = "jemalloc finds its settings by the name of the symbol")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_SETTINGS: &u8 = &concat!(
    // One live or cached allocation keeps a whole slab resident, so thread caches and most slabs are small.
    "narenas:1,tcache_max:4096,tcache_nslots_small_min:8,tcache_nslots_small_max:32,",
    // Slabs of the sizes of stored objects are larger, which saves metadata.
    "slab_sizes:4097-6144:15|6145-7168:14|7169-8192:16|97-512:2|896-1024:2,",
    no_huge_pages!(),
    // Unused memory returns to the kernel within a second.
    "dirty_decay_ms:1000,muzzy_decay_ms:0,background_thread:true\0",
)
.as_bytes()[0];

fn main() -> ExitCode {
    match std::env::args_os().next() {
        Some(name) if name == skiff_ingress::process::KIND.program => return skiff_ingress::process::main(),
        Some(name) if name == skiff_network::dns::server::KIND.program => return skiff_network::dns::server::main(),
        Some(name) if name == skiff_kubelet::cgroups::guardian::PROGRAM => {
            return skiff_kubelet::cgroups::guardian::main();
        }
        Some(name) if name == skiff_kubelet::failover::guard::PROGRAM => return skiff_kubelet::failover::guard::main(),
        Some(name) if name == watchdog::PROGRAM => return watchdog::main(),
        Some(name) if name == skiff_restic::jail::PROGRAM => return skiff_restic::jail::main(),
        _ => (),
    }
    // A shell starts this one, and cannot choose its name.
    if std::env::args_os().nth(1).is_some_and(|command| command == skiff_kubelet::rescue::COMMAND) {
        return skiff_kubelet::rescue::main();
    }
    if let Some(code) = std::env::args().next().and_then(|argv0| skiff_network::cni::run_if_named(&argv0)) {
        return code;
    }
    if let Some(code) = skiff_kubectl::run_if_named(&std::env::args_os().collect::<Vec<_>>(), local_node) {
        return code;
    }
    match cmd::run(std::env::args_os()) {
        Ok(code) => code,
        Err(error) => match error.downcast::<clap::Error>() {
            Ok(usage) => usage.exit(),
            Err(error) => {
                eprintln!("skiff: {error:#}");
                ExitCode::FAILURE
            }
        },
    }
}

fn local_node() -> skiff_kubectl::LocalNode {
    let Installation { data_dir, kubeconfig, runtime_endpoint } = Installation::find();
    skiff_kubectl::LocalNode { data_dir, kubeconfig, runtime_endpoint }
}
