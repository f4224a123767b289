//! Schedule of the checks with a simulated clock, and renewal of short-lived certificates over real sockets.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::test_server::{TestServer, after, get, now_secs};
use super::*;
use crate::cluster::{Member, MemberDirectory, PeerClient};
use crate::kubeconfig::Kubeconfig;
use skiff_base::clock::ManualClock;
use skiff_client::remote::RemoteBackend;
use skiff_security::pki::{Pki, SERVER_USER};
use skiff_security::tls;

const NOW: i64 = 1_800_000_000;
const HOUR: Duration = Duration::from_secs(3_600);
const DAY_SECS: i64 = 24 * 3_600;
const ANONYMOUS: &str = "";
/// Long enough for one use on a busy machine.
const LIFE: Duration = Duration::from_secs(10);

/// Returns fixed problems and records its checks.
#[derive(Clone)]
struct Scripted {
    clock: Arc<ManualClock>,
    started: tokio::time::Instant,
    problems: Vec<Problem>,
    panics: Arc<AtomicBool>,
    checks: Arc<Mutex<Vec<(Duration, i64)>>>,
}

impl CertificateSet for Scripted {
    fn renew_if_due(&self, now_secs: i64) -> BoxFuture<'static, Vec<Problem>> {
        self.checks.lock().push((self.started.elapsed(), now_secs));
        assert!(!self.panics.swap(false, Ordering::SeqCst), "on purpose");
        let problems = self.problems.clone();
        Box::pin(async move { problems })
    }
}

/// Times of the checks within two days, monotonic and wall-clock.
async fn checks(problems: Vec<Problem>, panics: bool, meanwhile: impl FnOnce(&ManualClock)) -> Vec<(Duration, i64)> {
    let clock = ManualClock::starting_at(i128::from(NOW) * 1_000_000_000);
    let (panics, checks) = (Arc::new(AtomicBool::new(panics)), Arc::default());
    let certificates =
        Scripted { clock: clock.clone(), started: tokio::time::Instant::now(), problems, panics, checks };
    let scope = Scope::root("test");
    let certificate_manager = CertificateManager {
        certificates: certificates.clone(),
        clock: certificates.clock.clone(),
        node: "n".into(),
        recorder: None,
    };
    certificate_manager.start(&scope);
    tokio::time::sleep(HOUR / 2).await;
    meanwhile(&clock);
    tokio::time::sleep(48 * HOUR).await;
    assert!(scope.stop(HOUR).await);
    certificates.checks.lock().clone()
}

fn problem(ends_secs: Option<i64>) -> Vec<Problem> {
    vec![Problem { reason: "Test", message: "on purpose".into(), ends_secs }]
}

#[tokio::test(start_paused = true)]
async fn certificates_are_checked_hourly_with_the_current_time() {
    let checks = checks(Vec::new(), false, |clock| clock.advance(1_000 * HOUR)).await;
    assert_eq!(checks.len(), 49);
    assert!(checks.windows(2).all(|two| two[1].0 - two[0].0 >= HOUR), "{checks:?}");
    assert_eq!((checks[0].1, checks[1].1), (NOW, NOW + 1_000 * 3_600));
}

#[tokio::test(start_paused = true)]
async fn a_clock_change_triggers_a_check() {
    for secs in [400 * DAY_SECS, -400 * DAY_SECS] {
        let checks = checks(Vec::new(), false, |clock| clock.step(secs)).await;
        assert_eq!((checks[1].0 - checks[0].0, checks[1].1), (HOUR / 2, NOW + secs));
        assert_eq!(checks[2].0 - checks[1].0, HOUR);
    }
    let checks = checks(Vec::new(), false, |clock| clock.step(30)).await;
    assert_eq!(checks[1].0 - checks[0].0, HOUR, "no news");
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_back_off_but_retry_soon_near_expiry() {
    let hours = |checks: &[(Duration, i64)]| checks.iter().map(|check| check.0.as_secs() / 3_600).collect::<Vec<_>>();
    let far = checks(problem(Some(NOW + 100 * DAY_SECS)), false, |_| ()).await;
    assert_eq!(hours(&far), [0, 1, 3, 7, 13, 19, 25, 31, 37, 43]);
    let worry = checks(problem(None), false, |_| ()).await;
    assert_eq!(worry.len(), 49, "nothing is to be tried again");
    let over = checks(problem(Some(NOW - DAY_SECS)), false, |_| ()).await;
    assert_eq!(over[1].0 - over[0].0, URGENT_RETRY);
}

#[tokio::test(start_paused = true)]
async fn checks_continue_after_a_panic() {
    assert!(checks(Vec::new(), true, |_| ()).await.len() > 40);
}

fn server(folder: &Path, now_secs: i64) -> (Arc<Pki>, PeerClient) {
    let pki = Arc::new(Pki::open(&folder.join("tls"), vec!["127.0.0.1".into()], now_secs).unwrap());
    let peer_client = PeerClient::new(MemberDirectory::new());
    peer_client.open(Member { id: "1".into(), ..Member::default() }, &pki).unwrap();
    (pki, peer_client)
}

fn kubeconfig(folder: &Path) -> Kubeconfig {
    Kubeconfig { path: folder.join("kubeconfig"), mode: 0o600, group: None, url: "https://127.0.0.1:1".into() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_survive_the_expiry_of_their_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let (pki, peer_client) = server(folder.path(), now_secs());
    kubeconfig(folder.path()).write(&pki).unwrap();
    let certificates = ServerCertificates::new(pki.clone(), peer_client.clone(), Some(kubeconfig(folder.path())));
    assert_eq!(certificates.renew_if_due(now_secs()).await, []);
    pki.certificates().for_each(|certificate| certificate.shorten(LIFE, now_secs()));
    let ends = pki.certificates().map(|certificate| certificate.current().ends_secs()).max().unwrap();

    let scope = Scope::root("test");
    let (server, endpoint) = TestServer::start(&pki, &scope, Box::new(|_| None)).await;
    let address = endpoint.authority();
    let ask = async |path: &str| peer_client.post_to(&address, path, Default::default(), 4 * LIFE).await;
    let stranger = || {
        RemoteBackend::new(
            endpoint.clone(),
            [(ANONYMOUS.into(), tls::client_config(pki.server_ca.pem(), None).unwrap())],
        )
    };
    let shown = pki.server_client.current().identity();
    let stale = tls::client_config(pki.server_ca.pem(), Some(&shown)).unwrap();
    let stale = RemoteBackend::new(endpoint.clone(), [(ANONYMOUS.into(), stale)]);
    let old = stranger();

    assert_eq!(ask("/who").await.unwrap(), SERVER_USER);
    assert_eq!(get(&old, ANONYMOUS, "/open").await.0, 200);
    assert_eq!(get(&stale, ANONYMOUS, "/who").await.0, 200);
    let slow = async {
        let watching = get(&old, ANONYMOUS, "/slow");
        let asking = ask("/slow");
        tokio::join!(watching, asking)
    };
    let renewing = async {
        while !server.is_asked_slowly.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(certificates.renew_if_due(now_secs()).await, []);
        assert_eq!(ask("/who").await.unwrap(), SERVER_USER, "before the old one is over");
        server.permits.add_permits(2);
        after(ends).await;
    };
    let ((nobody, server), ()) = tokio::join!(slow, renewing);
    assert_eq!(nobody.0, 401, "answered, on the connection that was there");
    assert_eq!(server.unwrap(), SERVER_USER, "asked before, answered after");

    assert_eq!(get(&stale, ANONYMOUS, "/who").await.0, 401, "what was shown before is over");
    assert_eq!(ask("/who").await.unwrap(), SERVER_USER);
    assert_eq!(get(&old, ANONYMOUS, "/open").await.0, 200, "over the old connection");
    assert_eq!(get(&stranger(), ANONYMOUS, "/open").await.0, 200, "over a new one");
    assert!(pki.certificates().all(|certificate| certificate.current().ends_secs() > now_secs() + 364 * DAY_SECS));
    assert_eq!(certificates.renew_if_due(now_secs()).await, []);
    scope.stop(LIFE).await;
}

/// The kubeconfig cannot be written for a while after its certificate is renewed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kubeconfig_is_updated_after_a_failed_write() {
    let folder = tempfile::tempdir().unwrap();
    let (pki, peer_client) = server(folder.path(), NOW);
    let kubeconfig = kubeconfig(folder.path());
    kubeconfig.write(&pki).unwrap();
    let certificates = ServerCertificates::new(pki.clone(), peer_client, Some(kubeconfig.clone()));
    let text = || std::fs::read_to_string(&kubeconfig.path).unwrap();
    let first = text();

    let due = NOW + 250 * DAY_SECS;
    std::fs::rename(&kubeconfig.path, folder.path().join("aside")).unwrap();
    std::fs::create_dir(&kubeconfig.path).unwrap();
    let problems = certificates.renew_if_due(due).await;
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert_eq!((problems[0].reason, problems[0].ends_secs), ("KubeconfigNotRenewed", Some(NOW + 365 * DAY_SECS)));
    assert!(problems[0].message.contains("--write-kubeconfig"), "{problems:?}");

    std::fs::remove_dir(&kubeconfig.path).unwrap();
    assert_eq!(certificates.renew_if_due(due + 3_600).await, []);
    assert_ne!(text(), first);
    assert_eq!(std::fs::metadata(&kubeconfig.path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(
        render_metrics(&pki).lines().filter(|line| line.ends_with(&format!(" {}", due + 365 * DAY_SECS))).count(),
        5
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_renewal_is_reported_and_others_succeed() {
    let folder = tempfile::tempdir().unwrap();
    let (pki, peer_client) = server(folder.path(), NOW);
    let certificates = ServerCertificates::new(pki.clone(), peer_client, None);
    std::fs::remove_file(pki.serving.path()).unwrap();
    std::fs::create_dir(pki.serving.path()).unwrap();
    let problems = certificates.renew_if_due(NOW + 250 * DAY_SECS).await;
    let [Problem { reason: "CertificateNotRenewed", message, ends_secs }] = problems.as_slice() else {
        panic!("{problems:?}")
    };
    assert_eq!(*ends_secs, Some(NOW + 365 * DAY_SECS));
    assert!(message.contains("serving-kube-apiserver.crt, which expires at 2028-01-15"), "{message}");
    assert!(message.contains("is writable"), "{message}");
    let page = render_metrics(&pki);
    assert!(page.contains("skiff_certificate_renewal_errors_total{name=\"serving-kube-apiserver\"} 1\n"), "{page}");
    assert!(page.contains("skiff_certificate_renewal_errors_total{name=\"client-admin\"} 0\n"), "{page}");
    assert!(pki.server_client.current().ends_secs() > NOW + 600 * DAY_SECS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiring_cas_are_reported_weekly() {
    let folder = tempfile::tempdir().unwrap();
    let (pki, peer_client) = server(folder.path(), NOW);
    let certificates = ServerCertificates::new(pki.clone(), peer_client, None);
    let (early, late) = (NOW + 3_280 * DAY_SECS, NOW + 3_290 * DAY_SECS);
    assert_eq!(certificates.renew_if_due(early).await, []);
    let mut warned = Vec::new();
    for check in 1..400 {
        let problems = certificates.renew_if_due(late).await;
        if !problems.is_empty() {
            assert!(problems.iter().all(|it| it.reason == "AuthorityEnds" && it.ends_secs.is_none()), "{problems:?}");
            assert!(problems[0].message.contains("server-ca expires at") && problems.len() == 3, "{problems:?}");
            assert!(problems[0].message.contains("in 360 days"), "{problems:?}");
            warned.push(check);
        }
    }
    assert_eq!(warned, [168, 336]);
    let before = pki.authorities().map(|(_, authority)| authority.pem().to_owned());
    let again = Pki::open(&folder.path().join("tls"), Vec::new(), late).unwrap();
    assert_eq!(again.authorities().map(|(_, authority)| authority.pem().to_owned()), before);
}
