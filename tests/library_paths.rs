//! Library paths of releases. This file stops compiling when code moves and leaves no re-export behind.

#![expect(unused_imports, reason = "resolving them is the test")]

mod base {
    use skiff::base::child::host_files;
    use skiff::base::nft::testing::written;
    use skiff::base::{address, backoff, beneath, child, clock, error, escape, expiring, fs, gate, hex, home, http1};
    use skiff::base::{listener, memory, metrics, nft, platform, problems, rand, resolver, seal, service, spdy};
    use skiff::base::{telemetry, text, turns, version, websocket, work_queue};
}

mod readers {
    use skiff::api::{authz::Rule, metrics::Histogram};
    use skiff::base::escape::{escape, unescape};
    use skiff::kubelet::located::{Entry, Node, Problem, Value};
    use skiff::kubelet::pods::backoff::go_duration;
    use skiff::object::time::show_go_duration;
    use skiff::{resources::names, security::hex};
}

/// Methods, which `use` cannot name.
#[test]
fn the_api_server_keeps_its_methods() {
    use skiff::api::admission::{Admission, Config};

    let _: fn(&Config, _, _) -> Admission = Admission::new;
    let _ = skiff::api::authn::oidc::Issuers::look_for_key_of;
}

/// Types of fields and signatures, which `use` does not check.
#[test]
fn the_settings_of_a_node_keep_their_types() {
    use skiff::cmd::config::{NodeConfig, flags::NodeFlags, values::RuntimeHandler};
    use skiff::kubelet::config::Config;

    let _: fn(&NodeFlags) -> u32 = |flags| flags.max_pods;
    let _: fn(&NodeFlags) -> &RuntimeHandler = |flags| &flags.default_runtime;
    let _: fn(&NodeConfig) -> &'static str = |node| node.default_runtime;
    let _: fn(&Config) -> &'static str = |config| config.default_runtime;
}

#[test]
fn statistics_keep_their_signature() {
    use skiff::kubelet::{context::Context, pods::manager::Pods, usage::stats};

    let _: fn(&Context, &Pods, bool) = |ctx, pods, disks| drop(stats::take(ctx, pods, disks));
}

mod client {
    use skiff::client::offline::{Setup, Storage, Uplink, is_kept, is_outage, log_failure};
    use skiff::client::volumes::{backups, jobs, mirror::Fence, relocation};
    use skiff::client::{backend, cache, devices, mirror, offline, quarantine, remote, snapshot, volumes};
}

mod kubelet {
    use skiff::kubelet::{cgroups, config, containerd, context, cri, csi, devices, dra, evict, images, located, locks};
    use skiff::kubelet::{logs, metrics, node, plugins, pods, probes, registries, server, settings, shutdown, spec};
    use skiff::kubelet::{spec::Pod, start, start_with_gateway, static_pods, usage, volumes};

    use cgroups::amounts::{SHARES_MIN, millis, whole};
    use cgroups::{driver, huge_pages, qos, totals};
    use config::ImageSources;
    use csi::{allocatable, node_info, proto, publish, register};
    use evict::rank::CRITICAL_PRIORITY;
    use images::{auth::PullSecret, collect, folder, peers, providers, records, reference};
    use metrics::{STORAGE_ERRORS, STORAGE_SECONDS};
    use node::facts::boot_id;
    use plugins::{REGISTRY, connection};
    use pods::{downward, sources};
    use usage::disk;
    use volumes::{atomic, copies, holds, image, in_use, mounts, payload, provision, subpath, tokens, wanted};
    use volumes::{release, set_up, tear_down, unmount};
}

mod network {
    use skiff::base::service::Scope;
    use skiff::network::policy::{Sources, gate, ingress, model, ruleset};
    use skiff::network::{PodNetwork, cni, dns, firewall, host, lb, netlink, overlay, proxy};

    #[tokio::test]
    async fn a_pod_of_two_fields_passes_the_gate_only_when_released() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("gate.sock");
        let scope = Scope::root("test");
        let mut waiting = gate::start(&scope, socket.clone());
        let pod = gate::StartingPod { uid: "u1".into(), ips: vec![[192, 0, 2, 1].into()] };
        let ask = || {
            let socket = socket.clone();
            let pod = pod.clone();
            Scope::blocking(move || gate::wait(&socket, &pod))
        };

        let release = async {
            let (asking, done): gate::Waiting = waiting.recv().await.unwrap();
            done.send(()).unwrap();
            asking
        };
        assert_eq!(tokio::join!(ask(), release), (Ok(()), pod.clone()));

        drop(waiting);
        assert!(ask().await.unwrap_err().contains("cannot be applied"));
    }
}
