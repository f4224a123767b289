//! Log history, search and forwarding with real containers on two nodes.

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpListener;

use skiff_harness::binary;

use super::site::{IMAGE, Site};

/// Exit code, output and errors of `skiff logs`.
fn logs(site: &Site, line: &str) -> (i32, String, String) {
    let mut command = site.command(1, binary());
    let output = command.args(["logs", "--kubeconfig"]).arg(site.kubeconfig()).args(line.split(' ')).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

/// Creates the namespace `shop` that `user` may view, with a pod on the agent that greets the user.
fn open_shop(site: &Site, user: &str) {
    site.kubectl("create namespace shop");
    site.kubectl(&format!("create rolebinding view -n shop --clusterrole=view --user={user}"));
    let on_agent = r#"--overrides={"apiVersion":"v1","spec":{"nodeName":"n2"}}"#;
    let run = format!("run till -n shop -l app=till --restart=Never --image={IMAGE} {on_agent} -- echo Grüße {user}");
    site.wait("the service account", |site| site.try_kubectl(&run).is_ok());
    site.wait("the line", |site| logs(site, &format!("-n shop --as {user} {user}")).1.contains("shop/till/till"));
}

#[test]
fn logs_and_metrics_of_two_nodes() {
    let mut site = Site::start(1, &["--log-forward-url=syslog+tcp://127.0.0.1:5514"]);
    site.run_pod("early", "n1", "echo during the outage; exec sleep 3600");
    site.wait("the line", |site| logs(site, "-o raw").1 == "during the outage");
    site.kubectl("delete pod early");
    site.wait("the logs to be retired", |site| {
        fs::read_dir(site.data_dir(1).join("agent/log/pods")).unwrap().count() == 1
    });
    let receiver = listen(&site, 5514);

    open_shop(&site, "ann");
    site.kubectl("delete namespace shop");
    open_shop(&site, "bob");
    for (line, expected) in [
        ("-A", "during the outage\nGrüße ann\nGrüße bob"),
        ("-A -l app!=till --since 1h", "during the outage"),
        ("-A --tail 1", "Grüße bob"),
        ("-n shop GRÜ ann", "Grüße ann"),
        ("-n shop --as bob", "Grüße bob"),
        ("-A --until-time 2020-01-01T00:00:00Z", ""),
    ] {
        site.wait(line, |site| matches!(logs(site, &format!("-o raw {line}")), (0, found, _) if found == expected));
    }
    for line in ["-n shop --as ann", "-A --as bob", "-n default --as bob"] {
        let (code, _, error) = logs(&site, line);
        assert!(code == 1 && error.contains(r#"cannot get resource "pods/log""#), "{line}: {error}");
    }

    expect_message(&site, &receiver, "n1 early default/early - - during the outage");
    site.run_pod("late", "n1", "echo afterwards; exec sleep 3600");
    expect_message(&site, &receiver, "default/late - - afterwards");

    super::monitoring::components_report_their_work(&site, "late");

    site.kill(2);
    let (code, found, error) = logs(&site, "-A -o raw");
    assert_eq!((code, found.as_str()), (3, "during the outage\nafterwards"));
    assert!(error.contains("lines of node n2 are missing"), "{error}");
}

/// Listens in the server's network.
fn listen(site: &Site, port: u16) -> TcpListener {
    let network = File::open(format!("/run/netns/{}", site.space("1"))).unwrap();
    let bind = move || {
        nix::sched::setns(network, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        TcpListener::bind(("127.0.0.1", port)).unwrap()
    };
    let listener = std::thread::spawn(bind).join().unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

fn expect_message(site: &Site, receiver: &TcpListener, message: &str) {
    site.wait(message, |_| {
        let mut text = String::new();
        receiver.accept().and_then(|(mut stream, _)| stream.read_to_string(&mut text)).is_ok() && text.contains(message)
    });
}
