//! A node whose children are killed or replaced, whose tasks panic, and which an object crashes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_harness::process::Process;

use super::site::Site;
use super::{start_web, unreachable};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/node/nodes");
const INGRESS: &str = "skiff-ingress";
const DNS: &str = "skiff-dns";

/// The process IDs of the children of a machine that run `program`, except those that drain.
fn children(site: &Site, number: usize, program: &str) -> Vec<i32> {
    let sockets = fs::read_dir(site.run_dir(number).join("children")).into_iter().flatten();
    let names = sockets.map(|socket| socket.unwrap().file_name().into_string().unwrap());
    let serving = names.filter(|name| name.starts_with(program) && !name.ends_with("retired"));
    serving.map(|name| name.split('.').nth(1).unwrap().parse().unwrap()).filter(|pid| is_alive(*pid)).collect()
}

fn is_alive(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| !status.contains("State:\tZ"))
}

fn is_served(site: &Site, number: usize, host: &str) -> bool {
    site.curl(&format!("-H Host:{host} http://192.0.2.{number}/")).starts_with('n')
}

fn resolves(site: &Site, number: usize, name: &str) -> bool {
    site.output(number, "busybox", &format!("nslookup -type=a {name}.cluster.local 10.43.0.10")).contains("Name:")
}

fn route(site: &Site, host: &str) {
    // The download is held back for longer than the usual timeout.
    let patient = "--annotation=nginx.ingress.kubernetes.io/proxy-read-timeout=600";
    site.kubectl(&format!("create ingress {host} --class=skiff --rule={host}/*=web:80 {patient}"));
    site.wait(host, |site| site.machines().all(|number| is_served(site, number, host)));
}

fn restart(site: &mut Site) {
    site.kill(1);
    site.launch(1);
    site.wait("the API", |site| site.try_kubectl("get nodes").is_ok());
}

#[test]
fn children_are_confined_restarted_and_handed_over() {
    let mut site = Site::start(0, &[]);
    start_web(&site);
    assert!(children(&site, 1, "skiff").is_empty(), "they have had no work");

    a_taken_port_is_reported_and_opened_later(&site);
    site.wait("DNS", |site| resolves(site, 1, "web.default.svc"));
    for program in [INGRESS, DNS] {
        is_confined(&site, children(&site, 1, program)[0]);
    }
    clients_wait_for_a_killed_child(&site);
    no_request_fails_during_restarts(&mut site);
    children_end_when_they_are_not_wanted(&mut site);
    let log = fs::read_to_string(site.log(1)).unwrap();
    assert!(!log.contains("panicked"), "the sandbox denies something that a child needs");
}

fn a_taken_port_is_reported_and_opened_later(site: &Site) {
    let other = Process::spawn(site.command(1, "busybox").args(["httpd", "-f", "-p", "80", "-h", "/proc/sys/fs"]));
    site.wait("another server", |site| site.curl("http://192.0.2.1/").contains("404"));
    site.kubectl("create ingress early --class=skiff --rule=early.test/*=web:80");
    site.wait("an Event", |site| site.kubectl("get events").contains("cannot listen on port 80"));

    drop(other);
    route(site, "web.test");
}

fn is_confined(site: &Site, pid: i32) {
    for thread in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        // A thread for blocking work may have ended.
        let Ok(status) = fs::read_to_string(thread.unwrap().path().join("status")) else { continue };
        for line in ["Uid:\t6552", "Gid:\t6552", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
            assert!(status.contains(line), "{line}\n{status}");
        }
    }
    assert_eq!(fs::read(format!("/proc/{pid}/environ")).unwrap(), b"");
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    assert!(limits.lines().any(|line| line.starts_with("Max data size") && !line.contains("unlimited")), "{limits}");
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flat_map(|it| fs::read_link(it.unwrap().path()));
    assert_eq!(files.find(|file| file.starts_with(site.data_dir(1))), None);

    if cfg!(target_arch = "x86_64") {
        let key = site.data_dir(1).join("server/tls/server-ca.key");
        let open = |pid| site.output(1, "python3", &format!("{HERE}/open_in.py {pid} {}", key.display()));
        assert_eq!([open(site.pid(1)), open(pid)], ["opened", "ENOSYS"]);
    } else {
        skiff_base::test_skip::skipped("the system call in a confined child, which is implemented only for x86-64");
    }
}

fn clients_wait_for_a_killed_child(site: &Site) {
    for program in [INGRESS, DNS] {
        let pid = children(site, 1, program)[0];
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
        site.wait("its end", |_| !is_alive(pid));
        assert!(is_served(site, 1, "web.test") && resolves(site, 1, "web.default.svc"), "{program}");

        let crashes = format!(r#"skiff_task_failures_total{{task="{program}",cause="crash"}} 1"#);
        assert!(site.kubectl("get --raw /api/v1/nodes/n1/proxy/metrics").contains(&crashes));
    }
}

/// The first restart adopts the children. The second changes their settings, which replaces them as an upgrade does.
fn no_request_fails_during_restarts(site: &mut Site) {
    let pod = super::pods(site).remove(0).0;
    site.exec(&pod, "dd if=/dev/zero of=/www/large bs=1M count=64");
    let mut steady = site.command(1, "python3");
    let mut steady: Child =
        steady.arg(format!("{HERE}/steady.py")).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(steady.stdout.take().unwrap()).lines();
    assert_eq!(output.next().unwrap().unwrap(), "started");

    let first = [INGRESS, DNS].map(|program| children(site, 1, program));
    restart(site);
    route(site, "adopted.test");
    assert_eq!([INGRESS, DNS].map(|program| children(site, 1, program)), first);

    site.configure(1, "--child-memory-limit=200Mi");
    restart(site);
    site.wait("successors", |site| children(site, 1, "skiff").iter().all(|pid| !first.concat().contains(pid)));
    route(site, "replaced.test");
    site.wait("the end of the old DNS server", |_| !is_alive(first[1][0]));
    assert!(is_alive(first[0][0]), "the download keeps the old ingress");

    drop(steady.stdin.take());
    let results: BTreeMap<String, u32> = serde_json::from_str(&output.next().unwrap().unwrap()).unwrap();
    steady.wait().unwrap();
    assert_eq!(Vec::from_iter(results.keys()), ["dns", "download", "kept", "new"], "{results:?}");
    site.wait("the end of the old ingress", |_| !is_alive(first[0][0]));
}

fn children_end_when_they_are_not_wanted(site: &mut Site) {
    let [ingress, dns] = [INGRESS, DNS].map(|program| children(site, 1, program)[0]);
    site.configure(1, "--disable=traefik");
    restart(site);
    site.wait("the end of the ingress", |_| !is_alive(ingress));
    assert!(is_alive(dns));
}

#[test]
fn nodes_recover_from_a_panic_of_every_task() {
    let mut site = Site::start(1, &[]);
    for number in site.machines() {
        fs::create_dir_all(site.faults(number).join("panic")).unwrap();
        site.kill(number);
        site.launch(number);
    }
    site.wait("the API", |site| site.try_kubectl("get nodes").is_ok());
    start_web(&site);
    route(&site, "web.test");

    for number in site.machines() {
        let tasks = running_tasks(&site, number);
        for name in [
            "ingress objects",
            "network policies",
            "pod network between nodes",
            "cache watch",
            "eviction",
            "node lease",
            "pod",
        ] {
            assert!(tasks.iter().any(|task| task == name), "{name} is not among {tasks:?}");
        }
        let request = |task: &String| site.faults(number).join("panic").join(task);
        tasks.iter().for_each(|task| fs::write(request(task), "").unwrap());
        // Some end by themselves first.
        site.wait("all panics", |site| !running_tasks(site, number).iter().any(|task| request(task).exists()));
        let log = fs::read_to_string(site.log(number)).unwrap();
        assert!(log.matches("task panicked; restarting it").count() > tasks.len() * 3 / 4, "{tasks:?}");
    }

    site.wait("/livez", |site| site.try_kubectl("get --raw /livez").is_ok());
    let renewed = |site: &Site| site.kubectl("get lease -n kube-node-lease n2 -o jsonpath={.spec.renewTime}");
    let before = renewed(&site);
    site.kubectl("delete pod -l app=web");
    site.wait("new pods", |site| super::pods(site).iter().filter(|pod| !pod.2.is_empty()).count() == 2);
    site.wait("4 of 4 connections", |site| unreachable(site).is_empty());
    route(&site, "new.test");
    site.kubectl("create service clusterip new --tcp=80");
    site.wait("a new name", |site| site.machines().all(|number| resolves(site, number, "new.default.svc")));
    site.apply(
        "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {}}}",
    );
    site.wait("a policy", |site| unreachable(site).len() == 2);
    site.wait("a renewed lease", |site| renewed(site) != before);
}

fn running_tasks(site: &Site, number: usize) -> Vec<String> {
    let mut page = String::new();
    site.wait("metrics", |site| {
        page = site.try_kubectl(&format!("get --raw /api/v1/nodes/n{number}/proxy/metrics")).unwrap_or_default();
        !page.is_empty()
    });
    let samples = page.lines().filter_map(|line| line.strip_prefix("skiff_tasks{task=\"")?.split_once("\"} "));
    samples.filter(|(name, count)| *count != "0" && ![INGRESS, DNS].contains(name)).map(|it| it.0.to_owned()).collect()
}

#[test]
fn an_object_that_crashes_the_node_is_skipped() {
    let mut site = Site::start(0, &[]);
    let ip = site.run_pod("bad", "n1", "echo bad >/www/index.html; exec httpd -f -p 80 -h /www");
    site.run_pod("client", "n1", "sleep 1000");
    let is_reached = |site: &Site| site.exec("client", &format!("fetch {ip}")) == "bad";
    site.apply(
        "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: bad}, \
         spec: {podSelector: {matchLabels: {role: bad}}, ingress: [{}]}}",
    );

    crash_until_skipped(&mut site, "kubelet pods/default/bad", "pod/bad");
    site.run_pod("new", "n1", "sleep 1000");
    site.wait("the container of the skipped pod", is_reached);

    crash_until_skipped(
        &mut site,
        "network policies networkpolicies.networking.k8s.io/default/bad",
        "networkpolicy/bad",
    );
    site.wait("a closed pod", |site| site.exec("client", "echo up") == "up" && !is_reached(site));
    fs::remove_file(site.faults(1).join("abort")).unwrap();
    site.kubectl(r#"patch networkpolicy bad --type=merge -p {"spec":{"ingress":[{"ports":[{"port":80}]}]}}"#);
    site.wait("the changed policy", is_reached);
}

#[test]
fn a_pod_with_the_longest_grace_period_can_be_deleted() {
    let site = Site::start(0, &[]);
    site.run_pod("patient", "n1", "sleep 1000");
    let is_running = |site: &Site| site.kubectl("get --raw /api/v1/nodes/n1/proxy/runningpods/").contains("patient");

    site.kubectl(&format!("delete pod patient --wait=false --grace-period={}", i64::MAX / 2_000_000));
    site.wait("the signal", |site| site.kubectl("get events").contains("Stopping container"));
    site.kubectl("delete pod patient --force --grace-period=0 --ignore-not-found");
    site.wait("its end", |site| !is_running(site));
    assert!(!fs::read_to_string(site.log(1)).unwrap().contains("panicked"));
}

/// Restarts the server as systemd would.
fn crash_until_skipped(site: &mut Site, work: &str, object: &str) {
    fs::create_dir_all(site.faults(1)).unwrap();
    site.kill(1);
    fs::write(site.faults(1).join("abort"), work).unwrap();

    for _ in 0..3 {
        site.launch(1);
        site.wait("a crash", |site| !is_alive(site.pid(1)));
        site.kill(1);
    }
    site.launch(1);
    let events = "get events --field-selector reason=SkippedAfterCrashes";
    site.wait("an Event", |site| site.try_kubectl(events).is_ok_and(|events| events.contains(object)));
}
