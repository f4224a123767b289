//! Service rules on the real kernel: a node with two pods, and a machine outside, each a network namespace.

use std::cell::RefCell;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use skiff_harness::network::{self, ip};
use skiff_harness::require_root;
use skiff_network::cni::config::Network;
use skiff_network::nft::Table;
use skiff_network::proxy::model::{Endpoint, Endpoints, HostPort, LoadBalancer, Model, Node, Protocol, ServicePort};
use skiff_network::proxy::ruleset;
use skiff_network::proxy::ruleset::Ruleset;
use skiff_network::{dns, host, netlink};

const PODS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 98, 1, 2), Ipv4Addr::new(10, 98, 1, 3)];
const DNS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 10);
const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 7);
const PATIENCE: Duration = Duration::from_secs(1);
/// For what must happen, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

struct Lan {
    name: String,
    table: RefCell<Option<Table<Ruleset>>>,
}

impl Lan {
    fn new() -> Self {
        require_root();
        static MADE: AtomicU32 = AtomicU32::new(0);
        let name = format!("sks{}-{}", std::process::id(), MADE.fetch_add(1, Relaxed));
        let lan = Self { name, table: RefCell::new(Some(ruleset::table(&node()))) };
        for place in ["node", "outside", "pod0", "pod1"] {
            network::add_host(&lan.space(place));
        }
        let (node, outside) = (lan.space("node"), lan.space("outside"));
        ip(&["-n", &node, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", &outside]);
        for (space, address) in [(&node, "192.0.2.1/24"), (&outside, "192.0.2.2/24")] {
            ip(&["-n", space, "address", "add", address, "dev", "eth0"]);
            ip(&["-n", space, "link", "set", "eth0", "up"]);
        }
        ip(&["-n", &outside, "route", "add", "default", "via", "192.0.2.1"]);
        let network = Network {
            bridge: "pods".into(),
            subnets: vec!["10.98.1.0/24".parse().unwrap()],
            state_dir: PathBuf::new(),
            mtu: 1500,
            policy_socket: None,
        };
        let set_up = network.clone();
        lan.run("node", async move {
            let dns = host::ClusterDns { ips: vec![DNS.into()], is_own: true };
            host::set_up(&set_up, &dns, &["10.99.0.0/16".parse().unwrap()]).await.unwrap()
        });
        for (index, address) in PODS.into_iter().enumerate() {
            let (pod, port, peer) = (lan.path(&format!("pod{index}")), format!("port{index}"), format!("peer{index}"));
            let netns = pod.clone();
            let there = peer.clone();
            let attach = move |links: netlink::Links| async move {
                let bridge = links.index("pods").await?.unwrap();
                links.attach_pair(&port, &there, &netns, bridge, 1500).await
            };
            netlink::in_namespace(&lan.path("node"), attach).unwrap();
            let address = ipnet::Ipv4Net::new_assert(address, 24);
            let configure =
                |links: netlink::Links| async move { links.configure(&peer, "eth0", &[address.into()]).await };
            netlink::in_namespace(&pod, configure).unwrap();
        }
        lan
    }

    fn space(&self, place: &str) -> String {
        format!("{}-{place}", self.name)
    }

    fn path(&self, place: &str) -> PathBuf {
        network::path(&self.space(place))
    }

    /// Runs `work` on a thread of its own in the namespace of `place`.
    fn at<T: Send + 'static>(&self, place: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
        let namespace = File::open(self.path(place)).unwrap();
        let enter_and_work = move || {
            setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET).unwrap();
            work()
        };
        std::thread::spawn(enter_and_work).join().unwrap()
    }

    fn run<T: Send + 'static>(&self, place: &str, work: impl Future<Output = T> + Send + 'static) -> T {
        self.at(place, || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work))
    }

    /// Replaces the kernel's rules the first time, and changes them after that.
    fn apply(&self, model: Model) {
        let mut table = self.table.take().unwrap();
        let applied = self.run("node", async move {
            table.apply(ruleset::ruleset(&Arc::new(node()), &model)).await.unwrap();
            table
        });
        self.table.replace(Some(applied));
    }

    /// Answers each TCP connection and each datagram at `address` with the name of the place.
    fn serve(&self, place: &'static str, address: Ipv4Addr, port: u16) {
        let at = SocketAddr::from((address, port));
        let (listener, socket) = self.at(place, move || (TcpListener::bind(at).unwrap(), UdpSocket::bind(at).unwrap()));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let _ = std::io::Write::write_all(&mut stream.unwrap(), place.as_bytes());
            }
        });
        std::thread::spawn(move || {
            while let Ok((_, client)) = socket.recv_from(&mut [0; 16]) {
                let _ = socket.send_to(place.as_bytes(), client);
            }
        });
    }

    /// Who answers a datagram from `place`; empty for nobody.
    fn send(&self, place: &str, to: impl Into<IpAddr>, port: u16) -> String {
        let to = to.into();
        self.at(place, move || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            socket.send_to(b"who", (to, port)).unwrap();
            let mut answer = [0; 16];
            socket.recv(&mut answer).map_or(String::new(), |len| String::from_utf8_lossy(&answer[..len]).into_owned())
        })
    }

    /// Waits until a pod answers one TCP connection from `place`, or until that is refused. Silence is a failure.
    fn is_open(&self, place: &str, to: Ipv4Addr, port: u16) -> bool {
        self.at(place, move || {
            let mut stream = match TcpStream::connect_timeout(&SocketAddr::from((to, port)), DEADLINE) {
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => return false,
                connected => connected.unwrap(),
            };
            let mut answer = String::new();
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            stream.read_to_string(&mut answer).unwrap();
            assert!(answer.starts_with("pod"), "{answer:?}");
            true
        })
    }

    /// Who answers a TCP connection from `place`; empty for nobody.
    fn connect(&self, place: &str, to: impl Into<IpAddr>, port: u16) -> String {
        let to = to.into();
        self.at(place, move || {
            let mut answer = String::new();
            if let Ok(mut stream) = TcpStream::connect_timeout(&SocketAddr::from((to, port)), PATIENCE) {
                stream.set_read_timeout(Some(PATIENCE)).unwrap();
                let _ = stream.read_to_string(&mut answer);
            }
            answer
        })
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for place in ["node", "outside", "pod0", "pod1"] {
            network::remove_namespace(&self.space(place));
        }
    }
}

fn node() -> Node {
    Node {
        name: "node".into(),
        ip: Ipv4Addr::new(192, 0, 2, 1).into(),
        table: "test".into(),
        bridge: Some("pods".into()),
        cluster_cidr: "10.98.0.0/16".parse().unwrap(),
        service_cidr: "10.99.0.0/16".parse().unwrap(),
        cluster_dns: Some(DNS.into()),
        masquerades_pods: true,
        proxies_services: true,
        node_port_addresses: Vec::new(),
    }
}

/// A service on port 80 whose endpoints are port 8080 of both pods.
fn web() -> ServicePort {
    let endpoints = PODS.map(|ip| Endpoint { ip: ip.into(), port: 8080 }).to_vec();
    ServicePort {
        service: "default/web".into(),
        protocol: Protocol::Tcp,
        port: 80,
        cluster_ips: vec![SERVICE.into()],
        external_ips: Vec::new(),
        load_balancer: LoadBalancer::default(),
        node_port: Some(30080),
        endpoints: Endpoints { cluster: endpoints.clone(), local: endpoints, ..Endpoints::default() },
        internal_local: false,
        external_local: false,
        affinity_secs: None,
    }
}

#[test]
fn pods_reach_a_service_on_their_own_node() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    lan.apply(Model { services: vec![web()], ..Model::default() });
    let mut answers: Vec<String> = (0..16).map(|_| lan.connect("pod0", SERVICE, 80)).collect();
    answers.sort();
    answers.dedup();
    assert_eq!(answers, ["pod0", "pod1"]);
    assert!(lan.connect("outside", Ipv4Addr::new(192, 0, 2, 1), 30080).starts_with("pod"));
}

/// A pod that publishes port 53 gets what is sent to the node, not what is sent to the cluster's DNS server.
#[test]
fn host_ports_are_ports_of_the_nodes_own_addresses() {
    let lan = Lan::new();
    let (node, resolver) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(127, 0, 0, 53));
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 53);
    lan.serve("node", DNS, dns::LISTEN_PORT);
    lan.serve("node", resolver, 53);
    let port = |protocol| HostPort {
        pod: "default/resolver".into(),
        host_ip: None,
        protocol,
        port: 53,
        to: Endpoint { ip: PODS[0].into(), port: 53 },
    };
    lan.apply(Model { host_ports: vec![port(Protocol::Udp), port(Protocol::Tcp)], ..Model::default() });
    for place in ["pod1", "pod0", "node"] {
        assert_eq!(lan.send(place, DNS, 53), "node", "DNS from {place}");
        assert_eq!(lan.connect(place, DNS, 53), "node", "DNS over TCP from {place}");
        assert_eq!(lan.send(place, node, 53), "pod0", "the host port from {place}");
    }
    assert_eq!(lan.send("outside", node, 53), "pod0");
    assert_eq!(lan.send("node", Ipv4Addr::LOCALHOST, 53), "pod0");
    assert_eq!(lan.send("node", resolver, 53), "node", "the host's own resolver");
}

#[test]
fn a_host_port_with_an_address_is_published_there_alone() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    let (first, second) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 3));
    ip(&["-n", &lan.space("node"), "address", "add", "192.0.2.3/24", "dev", "eth0"]);
    let port = HostPort {
        pod: "default/web".into(),
        host_ip: Some(second.into()),
        protocol: Protocol::Tcp,
        port: 80,
        to: Endpoint { ip: PODS[0].into(), port: 8080 },
    };
    lan.apply(Model { host_ports: vec![port], ..Model::default() });
    assert_eq!((lan.connect("outside", first, 80), lan.connect("outside", second, 80)), (String::new(), "pod0".into()));
}

#[test]
fn node_ports_are_open_only_on_the_selected_addresses() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    ip(&["-n", &lan.space("node"), "address", "add", "192.0.2.3/24", "dev", "eth0"]);
    let is_open = |networks: &[&str]| {
        let node_port_networks = networks.iter().map(|network| network.parse().unwrap()).collect();
        lan.apply(Model { services: vec![web()], node_port_networks, ..Model::default() });
        [1, 3].map(|host| lan.is_open("outside", Ipv4Addr::new(192, 0, 2, host), 30080))
    };
    assert_eq!(is_open(&["192.0.2.0/31"]), [true, false]);
    assert_eq!(is_open(&["192.0.2.3/32"]), [false, true]);
    assert_eq!(is_open(&[]), [true, true]);
    assert_eq!(is_open(&["192.0.2.1/32"]), [true, false]);
}

#[test]
fn source_ranges_restrict_the_load_balancers_address_alone() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    let address = IpAddr::from([203, 0, 113, 7]);
    let answers = |sources: &[&str]| {
        let sources = sources.iter().map(|range| range.parse().unwrap()).collect();
        let service =
            ServicePort { load_balancer: LoadBalancer { ips: vec![address], sources, is_on_node: false }, ..web() };
        lan.apply(Model { services: vec![service], ..Model::default() });
        let is_answered = |place, ip: IpAddr, port| !lan.connect(place, ip, port).is_empty();
        assert!(is_answered("outside", [192, 0, 2, 1].into(), 30080), "node ports are open to everybody");
        assert!(is_answered("pod0", SERVICE.into(), 80));
        (is_answered("outside", address, 80), is_answered("pod0", address, 80))
    };
    assert_eq!(answers(&[]), (true, true));
    assert_eq!(answers(&["192.0.2.0/24"]), (true, false));
    assert_eq!(answers(&["198.51.100.0/24", "10.98.0.0/16"]), (false, true));
}

/// The first of a thousand services with ten endpoints each, and one of them changed.
#[test]
fn a_thousand_services_and_one_change() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    let service = |index: u16| {
        let endpoint =
            |n: u16| Endpoint { ip: Ipv4Addr::from(0x0a62_0200 + u32::from(index * 10 + n)).into(), port: 8080 };
        let endpoints = Endpoints { cluster: (0..10).map(endpoint).collect(), ..Endpoints::default() };
        let cluster_ips = vec![Ipv4Addr::from(0x0a63_0100 + u32::from(index)).into()];
        let name = format!("default/web-{index}");
        ServicePort { service: name, cluster_ips, node_port: None, endpoints, ..web() }
    };
    let mut model = Model { services: (0..1000).map(service).collect(), ..Model::default() };
    let apply = |model: &Model| {
        let started = Instant::now();
        lan.apply(model.clone());
        started.elapsed()
    };
    let first = apply(&model);
    let mut changes: Vec<Duration> = (9000..9010)
        .map(|port| {
            model.services[500].endpoints.cluster[3].port = port;
            apply(&model)
        })
        .collect();
    changes.sort();
    println!("1,000 services with 10 endpoints: {first:?}; one change: {:?}", changes[5]);
    model.services[0] = web();
    apply(&model);
    assert!(lan.connect("pod0", SERVICE, 80).starts_with("pod"));
}

/// The second pod plays an endpoint on another node.
#[test]
fn a_local_policy_holds_for_clients_outside_the_cluster() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    let [here, elsewhere] = PODS.map(|ip| Endpoint { ip: ip.into(), port: 8080 });
    let node = Ipv4Addr::new(192, 0, 2, 1);
    let apply = |local: &[Endpoint], cluster: &[Endpoint]| {
        let endpoints = Endpoints { cluster: cluster.to_vec(), local: local.to_vec(), ..Endpoints::default() };
        lan.apply(Model {
            services: vec![ServicePort { external_local: true, endpoints, ..web() }],
            ..Model::default()
        });
    };
    apply(&[here], &[here, elsewhere]);
    assert!((0..8).all(|_| lan.connect("outside", node, 30080) == "pod0"));
    apply(&[], &[elsewhere]);
    assert_eq!(lan.connect("outside", node, 30080), "");
    for place in ["pod0", "pod1", "node"] {
        assert_eq!(lan.connect(place, node, 30080), "pod1", "from {place}");
        assert_eq!(lan.connect(place, SERVICE, 80), "pod1", "from {place}");
    }
}

#[test]
fn session_affinity_keeps_a_client_at_its_endpoint() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("pod1", Ipv4Addr::UNSPECIFIED, 8080);
    lan.apply(Model { services: vec![ServicePort { affinity_secs: Some(60), ..web() }], ..Model::default() });
    let first = lan.connect("outside", node().ip, 30080);
    assert!(first.starts_with("pod"));
    assert!((0..8).all(|_| lan.connect("outside", node().ip, 30080) == first));
    // Another endpoint, which does not answer, is not for clients that have one.
    let mut service = ServicePort { affinity_secs: Some(60), ..web() };
    service.endpoints.cluster.push(Endpoint { ip: IpAddr::from([10, 98, 1, 9]), port: 8080 });
    lan.apply(Model { services: vec![service], ..Model::default() });
    assert!((0..8).all(|_| lan.connect("outside", node().ip, 30080) == first));
}

#[test]
fn a_host_port_preserves_the_client_address() {
    let lan = Lan::new();
    let listener = lan.at("pod0", || TcpListener::bind("0.0.0.0:8080").unwrap());
    let to = Endpoint { ip: PODS[0].into(), port: 8080 };
    let port = HostPort { pod: "default/web".into(), host_ip: None, protocol: Protocol::Tcp, port: 80, to };
    lan.apply(Model { host_ports: vec![port], ..Model::default() });
    let client = lan.at("outside", || TcpStream::connect("192.0.2.1:80").unwrap());
    assert_eq!(listener.accept().unwrap().1, client.local_addr().unwrap());
}

/// The machine outside plays an endpoint on another node.
#[test]
fn a_load_balancer_answers_on_all_addresses_of_the_node() {
    let lan = Lan::new();
    lan.serve("pod0", Ipv4Addr::UNSPECIFIED, 8080);
    lan.serve("outside", Ipv4Addr::UNSPECIFIED, 8080);
    let [outside, second, pooled] = [2, 3, 4].map(|host| IpAddr::from([192, 0, 2, host]));
    for address in [second, pooled] {
        ip(&["-n", &lan.space("node"), "address", "add", &format!("{address}/24"), "dev", "eth0"]);
    }
    let apply = |endpoint: IpAddr, sources: &[&str]| {
        let sources = sources.iter().map(|range| range.parse().unwrap()).collect();
        let load_balancer = LoadBalancer { ips: vec![node().ip], sources, is_on_node: true };
        let endpoints = Endpoints { cluster: vec![Endpoint { ip: endpoint, port: 8080 }], ..Endpoints::default() };
        let tcp = ServicePort { load_balancer, endpoints, ..web() };
        let services = vec![ServicePort { protocol: Protocol::Udp, ..tcp.clone() }, tcp];
        let pool_addresses = [("default/other".to_owned(), vec![pooled])].into();
        lan.apply(Model { services, pool_addresses, ..Model::default() });
    };

    for (endpoint, name) in [(outside, "outside"), (PODS[0].into(), "pod0")] {
        apply(endpoint, &[]);
        assert_eq!(lan.connect("node", Ipv4Addr::LOCALHOST, 80), name);
        assert_eq!(lan.send("node", Ipv4Addr::LOCALHOST, 80), name);
    }
    assert_eq!(lan.connect("outside", second, 80), "pod0");
    assert_eq!(lan.connect("outside", pooled, 80), "");

    // A neighbour that routes 127.0.0.1 to the node.
    ip(&["-n", &lan.space("outside"), "address", "del", "127.0.0.1/8", "dev", "lo"]);
    lan.at("outside", || std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1").unwrap());
    lan.serve("node", Ipv4Addr::LOCALHOST, 81);
    assert_eq!([80, 81].map(|port| lan.connect("outside", Ipv4Addr::LOCALHOST, port)), ["", ""]);

    apply(PODS[0].into(), &["192.0.2.1/32"]);
    assert_eq!(lan.connect("outside", second, 80), "");
    assert_eq!(lan.connect("node", Ipv4Addr::LOCALHOST, 80), "pod0");
}
