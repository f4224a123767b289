//! Sends a pod's traffic, from network namespaces that are connected as pods are. Rules are too varied to be read.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};

use crate::cni;
use crate::cni::config::{Env, Network};
use crate::netlink::on_thread;
use skiff_base::error::ErrorChain;

/// Long enough for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

struct ProbePod<'a> {
    env: Env,
    network: &'a Network,
    namespace: File,
}

/// Names the paths that do not work.
pub fn run(network: &Network, dns: Option<IpAddr>) -> Result<Vec<&'static str>, String> {
    // Its own thread, which may enter namespaces and start runtimes.
    on_thread(|| {
        let (client, _) = ProbePod::connect(network, "client")?;
        let (server, ip) = ProbePod::connect(network, "server")?;
        let any = if ip.is_ipv4() { IpAddr::from([0; 4]) } else { Ipv6Addr::UNSPECIFIED.into() };
        let listener = server.inside(|| TcpListener::bind((any, 0))).map_err(|error| error.to_string())?;
        let port = listener.local_addr().map_err(|error| error.to_string())?.port();

        let paths = [
            (dns.map(|ip| (ip, 53)), "to the node and its DNS (input)"),
            (Some((ip, port)), "to each other (forward)"),
        ];
        let is_blocked = |to: SocketAddr| client.inside(|| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)).is_err();
        Ok(paths
            .into_iter()
            .filter(|(to, _)| to.is_some_and(|to| is_blocked(to.into())))
            .map(|(_, name)| name)
            .collect())
    })
}

impl<'a> ProbePod<'a> {
    fn connect(network: &'a Network, role: &str) -> Result<(Self, IpAddr), String> {
        let new = || {
            unshare(CloneFlags::CLONE_NEWNET)
                .map_err(io::Error::from)
                .and_then(|()| File::open("/proc/thread-self/ns/net"))
        };
        let namespace = on_thread(new).map_err(|error| error.to_string())?;
        let env = Env {
            command: String::new(),
            // Always the same, so that what a crash has left is reused.
            container_id: format!("{}{role}-{}", cni::PROBE_PREFIX, network.bridge),
            netns: format!("/proc/self/fd/{}", namespace.as_raw_fd()).into(),
            ifname: "eth0".into(),
            pod_uid: None,
        };

        let pod = Self { env, network, namespace };
        let addresses = cni::allocate(&pod.env, network, &[]).map_err(|failure| failure.msg)?;
        cni::connect(&pod.env, network, &addresses).map_err(|error| ErrorChain(&error).to_string())?;
        Ok((pod, addresses.first().ok_or("the node has no pod network")?.addr()))
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_thread(|| setns(&self.namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from).and_then(|()| work()))
    }
}

impl Drop for ProbePod<'_> {
    fn drop(&mut self) {
        // The link ends with its namespace, and the next probe reuses the address.
        let _ = cni::delete(&self.env, self.network);
    }
}
