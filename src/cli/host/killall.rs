//! `skiff killall`: stops skiff and its containers, and removes what they have in the kernel and in `/run`. Keeps all data.
//!
//! Only what carries the name of the data directory is touched, so Docker, k3s and other instances go on.
//! Routes outside of tunnels carry no name, so they go with the last instance in this network namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ipnet::IpNet;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process::{FlockType, fcntl_getlk};
use sha2::{Digest, Sha256};

use super::init::InitSystem;
use super::layout::{Layout, entries, file_name};
use super::neighbours::KUBELET_DIR;
use super::options::Options;
use super::processes::{self, wait_until};
use super::service::{Role, Service};
use super::{erase, neighbours, overrides, say};
use skiff_base::error::ErrorChain;
use skiff_base::hex::hex;
use skiff_config::DATA_DIR;
use skiff_config::host::{Locations, PROCESS_LOCK, belongs_to_k3s};
use skiff_cri::paths::{Paths, embedded_runtimes, find_program};
use skiff_network::netlink::{Links, NetlinkError, with_netlink};
use skiff_network::{KernelNames, cleanup};

const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Where the host's containerd and the embedded one keep the results of CNI plugins.
const CNI_CACHES: [&str; 2] = ["/var/lib/cni", "/run/cni/lib"];
/// That of the pods of a node with the default data directory.
const SHARED_CGROUP: &str = "kubepods";
const CGROUPS: &str = "/sys/fs/cgroup";
/// How the names of restic's cgroups begin. A skiff that was killed leaves them behind.
const RESTIC_CGROUP: &str = "skiff-restic-";

/// What a command is about.
pub struct Target {
    pub services: Vec<Service>,
    /// Without those that something else uses.
    pub locations: Vec<Locations>,
}

pub fn run(init: InitSystem, options: &Options, data_dir: Option<PathBuf>) -> Result<()> {
    Target::find(init, options, data_dir)?.stop(init, Duration::ZERO)
}

impl Target {
    /// The services with `data_dir`; without it, the named service or those with the default names.
    pub fn find(init: InitSystem, options: &Options, data_dir: Option<PathBuf>) -> Result<Self> {
        let layout = Layout::chosen(options, &Layout::default());
        let Self { services, mut locations } = Self::as_named(init, options, &layout, data_dir)?;

        let mut other_names = Service::installed_names(init, &layout);
        other_names.retain(|name| services.iter().all(|service| service.name != *name));
        // Where its drop-ins are not understood, the directory of its own files is still spared.
        let others = other_names.iter().filter_map(|name| Service::read(init, &layout, name).ok());
        let others = others.map(|other| overrides::apply(init, other.clone()).unwrap_or(other));
        // The units of a package exist whether or not they are used.
        let others: Vec<Service> = others.filter(|other| !other.layout.is_of_package()).collect();

        locations.retain(|found| {
            let Some(owner) = other_owner(&found.data_dir, &others) else { return true };
            say(format!("leaving {} alone: it belongs to {owner}", found.data_dir.display()));
            false
        });

        // A kubelet that came after skiff has followed the link. Its pods would be taken for this node's.
        let is_default = locations.iter().any(|found| found.data_dir == Path::new(DATA_DIR));
        if is_default
            && neighbours::is_kubelet_dir_linked()
            && let Some(other) = neighbours::other_kubelet()
        {
            bail!(
                "{other} runs here, and {KUBELET_DIR} leads into {DATA_DIR}: stop {other} and its pods (k3s-killall.sh \
                 does for k3s), and run this again"
            );
        }
        Ok(Self { services, locations })
    }

    fn as_named(init: InitSystem, options: &Options, layout: &Layout, data_dir: Option<PathBuf>) -> Result<Self> {
        let installed = Service::installed_names(init, layout);

        if let Some(data_dir) = data_dir {
            let data_dir = std::path::absolute(data_dir)?;
            // One that cannot be read is not known to be meant.
            let all = installed.iter().filter_map(|name| read_service(init, layout, name).ok());
            let services: Vec<Service> = all.filter(|service| uses(service, &data_dir)).collect();
            let wanted = match services.first() {
                Some(service) => service.locations()?,
                None => Locations::in_dir(as_started(data_dir)),
            };
            return Ok(Self { services, locations: vec![wanted] });
        }

        let names = choose_names(installed, options.name()?)?;
        let mut services = names.iter().map(|name| read_service(init, layout, name)).collect::<Result<Vec<_>>>()?;
        if let Some(name) = options.name()? {
            // The service with the other default name is meant too only if it has the same directory, as in a package.
            let data_dir_of = |service: &Service| locations_of(service).ok().map(|found| found.data_dir);
            let of_named = services.iter().find(|service| service.name == name).map(data_dir_of);
            services.retain(|service| Some(data_dir_of(service)) == of_named);
        }

        let found = match (&services[..], options.path("LAST_DATA_DIR")) {
            ([], Some(last)) => Ok(vec![Locations::in_dir(last)]),
            ([], None) if options.name()?.is_some() => bail!("the service of SKIFF_INSTALL_NAME is not installed"),
            // Started by hand.
            ([], None) => Locations::of(&[], &options.service_variables()).map(|found| vec![found]),
            _ => services.iter().map(locations_of).collect(),
        };

        let mut locations = match (found, options.path("LAST_DATA_DIR")) {
            (Err(error), Some(last)) => {
                say(format!(
                    "warning: {error:#}; taking {}, the data directory of the last installation",
                    last.display()
                ));
                vec![Locations::in_dir(last)]
            }
            (found, _) => found.context("cannot tell the data directory; name it with --data-dir")?,
        };
        locations.dedup_by(|one, other| one.data_dir == other.data_dir);

        // The setting may have gone with its file, and the default directory may be that of another cluster.
        let is_default = matches!(&locations[..], [only] if only.data_dir == Path::new(DATA_DIR));
        let last = options.path("LAST_DATA_DIR").filter(|last| is_default && last != Path::new(DATA_DIR));
        if let Some(last) = last.filter(|last| last.join(PROCESS_LOCK).exists()) {
            bail!("skiff has run in {}, but its settings lead to {DATA_DIR}; name one with --data-dir", last.display());
        }
        Ok(Self { services, locations })
    }

    /// Fails if a skiff that no known service has stopped is started again within `respawn_wait`.
    pub fn stop(&self, init: InitSystem, respawn_wait: Duration) -> Result<()> {
        for service in &self.services {
            init.stop(&service.name);
        }
        for Locations { data_dir, .. } in &self.locations {
            stop_skiff(data_dir, respawn_wait)?;
            stop_node(init, data_dir)?;
        }
        Ok(())
    }
}

fn read_service(init: InitSystem, layout: &Layout, name: &str) -> Result<Service> {
    overrides::apply(init, Service::read(init, layout, name)?)
}

/// Without its configuration file, a service seems to have the default directory, which may be that of another cluster.
fn locations_of(service: &Service) -> Result<Locations> {
    let locations = service.locations()?;
    if let Some(file) = &locations.config_file {
        ensure!(file.exists() || locations.data_dir != Path::new(DATA_DIR), "{} does not exist", file.display());
    }
    Ok(locations)
}

/// A node's names contain a digest of the path as it was written, and the completion of a shell adds a slash.
fn as_started(data_dir: PathBuf) -> PathBuf {
    let plain: PathBuf = data_dir.components().collect();
    let spellings = [data_dir.clone(), plain.join(""), plain];
    spellings.into_iter().find(|dir| Paths::of(dir).run.exists()).unwrap_or(data_dir)
}

fn other_owner<'a>(data_dir: &Path, others: &'a [Service]) -> Option<&'a str> {
    let service = others.iter().find(|other| uses(other, data_dir));
    service.map(|service| service.name.as_str()).or(belongs_to_k3s(data_dir).then_some("k3s"))
}

/// Also through a link. A service whose settings cannot be read is not known to use the directory.
fn uses(service: &Service, data_dir: &Path) -> bool {
    let real = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    locations_of(service).is_ok_and(|found| real(&found.data_dir) == real(data_dir))
}

fn choose_names(mut installed: Vec<String>, wanted: Option<&str>) -> Result<Vec<String>> {
    let is_default = |name: &str| Role::ALL.iter().any(|role| role.default_name() == name);
    match wanted {
        Some(wanted) if !is_default(wanted) => installed.retain(|name| name == wanted),
        None if !installed.iter().any(|name| is_default(name)) && installed.len() > 1 => {
            bail!("{} are installed; set SKIFF_INSTALL_NAME to one of them", installed.join(" and "))
        }
        None if installed.len() == 1 => (),
        _ => installed.retain(|name| is_default(name)),
    }
    Ok(installed)
}

fn stop_node(init: InitSystem, data_dir: &Path) -> Result<()> {
    let paths = Paths::of(data_dir);
    let names = KernelNames::of(skiff_cri::paths::instance_id(data_dir).as_deref());

    let is_ours = |pid: &Pid| is_of_node(&processes::arguments(*pid), &paths);
    let pids = processes::with_descendants(processes::all().into_iter().filter(is_ours));
    let namespaces = network_namespaces_of(&pids);
    for pid in &pids {
        let _ = kill(*pid, Signal::SIGKILL);
    }
    // One that waits for a dead server of NFS never ends.
    wait_until(Instant::now() + STOP_LIMIT, || pids.iter().all(|pid| processes::arguments(*pid).is_empty()));

    if let Err(error) = skiff_volumes::unpin_devices(&paths.pods()) {
        say(format!("warning: cannot release the loop devices of raw block volumes: {error}; the next boot does"));
    }
    // First, since the unmount of a suspended volume would hang.
    let detached = skiff_volumes::replicated::detach_all(&paths);
    if let Err(error) = &detached {
        say(format!("warning: cannot detach a replicated volume: {}; the next boot does", ErrorChain(error)));
    }
    // Elsewhere in the data directory, only the user mounts: a disk for images, for example.
    let [temporary, probe] = ["tmpmounts", ".overlay-probe"].map(|name| paths.containerd.join(name));
    unmount_below(&[&paths.run, &paths.pods(), &paths.kubelet.join("plugins"), &temporary, &probe])?;
    for file in namespaces {
        let _ = umount2(&file, MntFlags::MNT_DETACH);
        let _ = fs::remove_file(file);
    }

    // First, so that no rule translates a connection again after it is deleted.
    remove_tables(&names, data_dir, detached.is_ok());
    if let Err(error) = remove_network(&names, data_dir) {
        say(format!("warning: {}; the next boot removes the pod network", ErrorChain(&*error)));
    }
    remove_cni_results(&names.bridge);
    if !is_cgroup_shared(&paths) {
        init.stop_slice(&paths.cgroup);
        // With cgroup v1, systemd removes a slice only from the hierarchies that it manages.
        let slice = format!("{}.slice", paths.cgroup.replace('-', "_"));
        remove_cgroups(Path::new(CGROUPS), &|dir| file_name(dir) == paths.cgroup || file_name(dir) == slice, 3);
    }
    // Another skiff on this machine has a lock on those that it uses.
    let is_unlocked = |dir: &Path| File::open(dir).is_ok_and(|dir| dir.try_lock().is_ok());
    remove_cgroups(Path::new(CGROUPS), &|dir| file_name(dir).starts_with(RESTIC_CGROUP) && is_unlocked(dir), 5);
    remove_shared_state(&paths);
    erase::remove_tree(&paths.run)
}

/// Ends a process that no service has stopped. It would start the containers again.
fn stop_skiff(data_dir: &Path, respawn_wait: Duration) -> Result<()> {
    let Ok(file) = File::open(data_dir.join(PROCESS_LOCK)) else { return Ok(()) };
    let lock = || fcntl_getlk(&file, &FlockType::WriteLock.into()).ok().flatten();
    // The kernel gives no valid number for a process that this namespace cannot see.
    let holder = || Some(lock()?.pid?.as_raw_nonzero().get()).filter(|pid| *pid > 0);
    if lock().is_none() {
        return Ok(());
    }

    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        // In a directory with other uses, a file of that name may be another program's.
        let is_skiff = |pid: &i32| processes::arguments(Pid::from_raw(*pid)).iter().any(|it| Role::parse(it).is_some());
        let Some(pid) = holder().filter(is_skiff) else { break };
        let _ = kill(Pid::from_raw(pid), signal);
        if wait_until(Instant::now() + STOP_LIMIT, || holder() != Some(pid)) {
            break;
        }
    }

    ensure!(
        !wait_until(Instant::now() + respawn_wait, || lock().is_some()),
        "skiff keeps running in {}: stop it where it is started, such as /etc/inittab or a container, and run this again",
        data_dir.display()
    );
    Ok(())
}

/// Whether these are the arguments of the node's containerd, of one of its shims, or of its ingress or DNS server.
fn is_of_node(arguments: &[String], paths: &Paths) -> bool {
    let Some((program, arguments)) = arguments.split_first() else { return false };
    let has =
        |flag: &str, file: PathBuf| arguments.windows(2).any(|pair| pair[0] == flag && Path::new(&pair[1]) == file);

    match &*file_name(Path::new(program)) {
        "containerd" => has("--config", paths.run.join("containerd/config.toml")),
        name if name.starts_with("containerd-shim") => has("-address", paths.containerd_socket()),
        _ => {
            // A child gets its settings as JSON.
            let children = format!("\"{}\"", paths.run.join("children").display());
            program.starts_with("skiff-") && arguments.iter().any(|argument| argument.contains(&children))
        }
    }
}

/// The files that keep the network namespaces of these processes alive.
fn network_namespaces_of(pids: &BTreeSet<Pid>) -> Vec<PathBuf> {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let used: BTreeSet<_> = pids.iter().filter_map(|pid| identity(Path::new(&format!("/proc/{pid}/ns/net")))).collect();

    let mut files = [entries(Path::new("/run/netns")), entries(Path::new("/var/run/netns"))].concat();
    files.retain(|file| file_name(file).starts_with("cni-") && identity(file).is_some_and(|it| used.contains(&it)));
    files
}

fn unmount_below(dirs: &[&Path]) -> Result<()> {
    // The mount table has no links in its paths.
    let dirs: Vec<PathBuf> = dirs.iter().filter_map(|dir| dir.canonicalize().ok()).collect();
    let mut points = erase::mount_points()?;
    points.retain(|point| dirs.iter().any(|dir| point.starts_with(dir) && point != dir));

    // Deepest first. Stacked mounts are listed once each, and one that has gone with its peer fails.
    points.sort();
    for point in points.iter().rev() {
        let _ = umount2(point, MntFlags::MNT_DETACH);
    }
    Ok(())
}

fn remove_network(names: &KernelNames, data_dir: &Path) -> Result<()> {
    // Unreadable allocations must not keep the bridge. The next boot removes those links.
    let egress_links = skiff_network::cni::egress_links(&data_dir.join("agent/network")).unwrap_or_default();
    let removal = with_netlink(|links| async move {
        let before = pod_networks(&links, names).await?;
        for name in egress_links.iter().chain(names.tunnels.all()).chain([&names.bridge]) {
            links.remove(name).await?;
        }
        if !neighbours::has_other_instance(&names.bridge) {
            skiff_network::lb::remove_leftovers(&links).await?;
            for known in links.routes().await?.iter().filter(|known| known.is_ours) {
                links.remove_route(&known.route).await?;
            }
        }
        Ok::<Vec<IpNet>, NetlinkError>(before.difference(&pod_networks(&links, names).await?).copied().collect())
    });

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let removed = runtime.block_on(removal)?;
    runtime.block_on(cleanup::claim_loopback_addresses(&Paths::of(data_dir).run, &[]))?;
    // A client that keeps sending to a host port or node port would never reach the next program with that port.
    cleanup::forget_networks(&removed).context("cannot delete the tracked connections of pods")
}

/// The networks of the node's bridge, and those of all routes to the pods of other nodes.
async fn pod_networks(links: &Links, names: &KernelNames) -> Result<BTreeSet<IpNet>, NetlinkError> {
    let bridge = links.index(&names.bridge).await?;
    let local = links.addresses().await?.into_iter().filter(|own| Some(own.link) == bridge);
    let remote = links.routes().await?.into_iter().filter(|known| known.is_ours);
    Ok(local.map(|own| own.network.trunc()).chain(remote.map(|known| known.route.to)).collect())
}

/// The rules for replicated volumes stay for as long as a link may.
fn remove_tables(names: &KernelNames, data_dir: &Path, are_links_down: bool) {
    let embedded = entries(&embedded_runtimes(data_dir)).into_iter().map(|version| version.join("bin/nft"));
    // An older bundle's is linked beside the binary.
    let bundled = std::env::current_exe().map(|own| own.with_file_name("nft"));
    // The embedded one first: the host's may crash on its sets.
    let programs: Vec<PathBuf> =
        embedded.chain(find_program("nft")).chain(bundled).filter(|nft| nft.is_file()).collect();

    let (services, policies) = (&names.table, &names.policy_table);
    let of_both = [services, &names.boundary_table].into_iter().flat_map(|table| [("ip", table), ("ip6", table)]);
    let of_links = are_links_down.then_some(("inet", &names.replication_table));
    for (family, table) in of_both.chain([("inet", policies), ("bridge", policies)]).chain(of_links) {
        // It fails for a table that does not exist. A version that was not unpacked completely does not start.
        let delete =
            |nft: &PathBuf| Command::new(nft).args(["delete", "table", family, table]).stderr(Stdio::null()).status();
        programs.iter().find(|nft| delete(nft).is_ok());
    }
}

fn remove_cni_results(bridge: &str) {
    for results in CNI_CACHES.map(|cache| Path::new(cache).join("results")) {
        for file in entries(&results) {
            let name = file_name(&file);
            let id = name.strip_prefix(bridge).and_then(|rest| rest.strip_prefix('-')?.strip_suffix("-eth0"));
            let Some(id) = id else { continue };
            let _ = fs::remove_file(results.join(format!("cni-loopback-{id}-lo")));
            let _ = fs::remove_file(&file);
        }
        // Only empty ones go.
        let _ = fs::remove_dir(&results).and_then(|()| fs::remove_dir(results.with_file_name("")));
    }
}

/// Every kubelet calls its cgroup `kubepods`. Stopping that slice would kill the pods of k3s or kubeadm.
fn is_cgroup_shared(paths: &Paths) -> bool {
    let own_pods: Vec<String> = entries(&paths.pods()).iter().map(|dir| file_name(dir).into_owned()).collect();
    let mut running = processes::all().into_iter().filter(|pid| !processes::arguments(*pid).is_empty());
    paths.cgroup == SHARED_CGROUP && running.any(|pid| is_of_other_pod(&processes::cgroups(pid), &own_pods))
}

/// Whether a process with these cgroups is in a pod whose UID is not among `own_pods`.
fn is_of_other_pod(cgroups: &str, own_pods: &[String]) -> bool {
    // The names of slices have `_` in place of `-`.
    let cgroups = cgroups.replace('_', "-");
    let is_in_pod =
        [format!("/{SHARED_CGROUP}/"), format!("/{SHARED_CGROUP}.slice/")].iter().any(|it| cgroups.contains(it));
    is_in_pod && !own_pods.iter().any(|uid| cgroups.contains(&format!("pod{uid}")))
}

/// Removes the node's cgroups, at most `depth` levels below `dir`.
fn remove_cgroups(dir: &Path, is_own: &dyn Fn(&Path) -> bool, depth: u8) {
    fn children(dir: &Path) -> impl Iterator<Item = PathBuf> {
        entries(dir).into_iter().filter(|entry| entry.symlink_metadata().is_ok_and(|it| it.is_dir()))
    }
    fn remove(cgroup: &Path) {
        children(cgroup).for_each(|child| remove(&child));
        // One that has processes stays.
        let _ = fs::remove_dir(cgroup);
    }

    for child in children(dir) {
        match is_own(&child) {
            true => remove(&child),
            false if depth > 1 => remove_cgroups(&child, is_own, depth - 1),
            false => (),
        }
    }
}

/// The state of runc or crun and the sockets of shims are in directories that all containerds share.
fn remove_shared_state(paths: &Paths) {
    for task in entries(&paths.run.join("containerd/io.containerd.runtime.v2.task/k8s.io")) {
        let id = file_name(&task);
        let socket = hex(&Sha256::digest(format!("{}/k8s.io/{id}", paths.containerd_socket().display())));
        // Only a sandbox has a socket.
        let _ = fs::remove_file(format!("/run/containerd/s/{socket}"));
        let _ = fs::remove_dir_all(format!("/run/containerd/runc/k8s.io/{id}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_runtime_and_the_children_of_this_node_are_killed() {
        let is_killed = |line: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            is_of_node(&arguments, &Paths::of(Path::new("/var/lib/skiff")))
        };
        assert!(is_killed("/usr/bin/containerd --config /run/skiff/containerd/config.toml"));
        assert!(is_killed("/a/containerd-shim-runc-v2 -address /run/skiff/containerd/containerd.sock"));
        assert!(is_killed(r#"skiff-dns {"options":{"dir":"/run/skiff/children"}}"#));

        assert!(!is_killed(r#"skiff-dns {"options":{"dir":"/run/skiff-0123abcd/children"}}"#));
        assert!(!is_killed("/a/containerd-shim-runc-v2 -address /run/skiff-0123abcd/containerd/containerd.sock"));
        assert!(!is_killed("/usr/bin/containerd-shim-runc-v2 -address /run/k3s/containerd/containerd.sock"));
        assert!(!is_killed("containerd --root /var/lib/skiff/agent/mine"));
        assert!(!is_killed("containerd-stress -address /run/skiff/containerd/containerd.sock"));
        assert!(!is_killed("tail -f /var/lib/skiff/agent/containerd/containerd.log"));
    }

    #[test]
    fn the_pods_of_another_kubelet_are_told_from_those_of_this_node() {
        let is_other = |cgroup: &str| is_of_other_pod(&format!("0::{cgroup}\n"), &["12-ab".to_owned()]);
        assert!(is_other("/kubepods.slice/kubepods-pod34_cd.slice/cri-containerd-1.scope"));
        assert!(is_other("/kubepods/burstable/pod34-cd/1"));

        assert!(!is_other("/kubepods.slice/kubepods-pod12_ab.slice/cri-containerd-1.scope"));
        assert!(!is_other("/kubepods/burstable/pod12-ab/1"));
        assert!(!is_other("/kubepods-0123abcd/pod34-cd/1"));
        assert!(!is_other("/system.slice/docker.service"));
    }

    #[test]
    fn a_service_with_a_name_of_its_own_is_meant_only_if_nothing_else_can_be() {
        let chosen = |installed: &str, wanted| {
            choose_names(installed.split_whitespace().map(str::to_owned).collect(), wanted)
                .map(|names| names.join(" "))
                .ok()
        };
        assert_eq!(chosen("lab skiff skiff-agent", None).unwrap(), "skiff skiff-agent");
        assert_eq!(chosen("lab skiff", Some("lab")).unwrap(), "lab");
        assert_eq!(chosen("lab", Some("skiff")).unwrap(), "");
        assert_eq!(chosen("lab", None).unwrap(), "lab");
        assert_eq!(chosen("lab test", None), None);
    }
}
