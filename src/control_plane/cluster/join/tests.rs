//! Tests of an agent's join and of the renewal of its certificates, over real sockets.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::agent::{JoinError, certificates, join, renew};
use super::{JoinRequest, JoinResponse};
use crate::certificate_manager::test_server::{Join, TestServer, after, get, now_secs};
use crate::certificate_manager::{AgentCertificates, CertificateSet};
use crate::testing::{agent, network};
use skiff_base::service::Scope;
use skiff_security::ca::{LEAF_LIFETIME, Subject};
use skiff_security::join::JoinToken;
use skiff_security::pki::PROXY_USER;
use skiff_security::pki::{Pki, node_client, node_server};
use skiff_security::rotation;
use skiff_settings::NetworkConfig;

const NODE: &str = "system:node:edge-1";
/// Long enough for one use on a busy machine.
const LIFE: Duration = Duration::from_secs(10);

fn token_of(pki: &Pki) -> String {
    JoinToken::new("server", "sesame", pki.server_ca.pem()).reveal()
}

/// Admits every node. Certificates are short-lived until `is_long`; requests fail while `is_closed`.
fn admitting(pki: &Arc<Pki>, is_long: &Arc<AtomicBool>, is_closed: &Arc<AtomicBool>) -> Join {
    let (pki, is_long, is_closed) = (pki.clone(), is_long.clone(), is_closed.clone());
    Box::new(move |body| {
        if is_closed.load(Ordering::SeqCst) {
            return None;
        }
        let request: JoinRequest = serde_json::from_slice(body).unwrap();
        let name = &request.node_name;
        let life = if is_long.load(Ordering::SeqCst) { LEAF_LIFETIME } else { LIFE };
        let client =
            |request: &str, subject: &Subject| pki.client_ca.sign_request(request, subject, life, now_secs()).unwrap();
        let serving = node_server(name, vec![name.clone()]);
        let answer = JoinResponse {
            kubelet: client(&request.kubelet, &node_client(name)),
            proxy: client(&request.proxy, &Subject::client(PROXY_USER, "")),
            serving: pki.server_ca.sign_request(&request.serving, &serving, life, now_secs()).unwrap(),
            server_ca: pki.server_ca.pem().to_owned(),
            client_ca: pki.client_ca.pem().to_owned(),
            network: (&network()).into(),
            disabled: Default::default(),
            images: Default::default(),
            version: String::new(),
            has_server_token: false,
        };
        Some(serde_json::to_string(&answer).unwrap())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_renews_its_certificates_at_its_server() {
    let folder = tempfile::tempdir().unwrap();
    let pki = Arc::new(Pki::open(&folder.path().join("tls"), vec!["127.0.0.1".into()], now_secs()).unwrap());
    let (is_long, is_closed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let scope = Scope::root("test");
    let (_, server) = TestServer::start(&pki, &scope, admitting(&pki, &is_long, &is_closed)).await;
    let config = Arc::new(agent(&folder.path().join("data"), &server.authority(), &token_of(&pki)));

    let credentials = join(&config).await.unwrap().credentials;
    let (ends, serving) = (credentials.ends_secs(), credentials.serving.identity());
    let server = credentials.backend.servers().remove(0);
    let who = async |user: &str| get(&server.remote, user, "/who").await;
    assert_eq!(who(NODE).await, (200, NODE.to_owned()));
    assert_eq!(who(PROXY_USER).await, (200, PROXY_USER.to_owned()));

    let certificates = AgentCertificates::new(config.clone(), credentials.clone());
    is_closed.store(true, Ordering::SeqCst);
    let problems = certificates.renew_if_due(now_secs()).await;
    assert_eq!(
        (problems.len(), problems[0].ends_secs, credentials.serving.failures()),
        (1, Some(ends), 1),
        "{problems:?}"
    );
    assert!(problems[0].message.contains("`skiff token` prints"), "{problems:?}");

    is_closed.store(false, Ordering::SeqCst);
    let soon = certificates.renew_if_due(now_secs()).await;
    assert!(soon[0].message.contains("clock") && soon[0].ends_secs == Some(i64::MAX), "{soon:?}");
    let ends = credentials.ends_secs();
    is_long.store(true, Ordering::SeqCst);
    assert_eq!(certificates.renew_if_due(now_secs()).await, []);
    let until = credentials.ends_secs();
    assert!(until > now_secs() + 364 * 24 * 3_600);
    after(ends).await;
    assert_eq!(who(NODE).await, (200, NODE.to_owned()), "the connection uses the new certificate");
    assert_eq!(who(PROXY_USER).await, (200, PROXY_USER.to_owned()));
    assert_eq!(credentials.serving.identity().key, serving.key);
    assert_ne!(credentials.serving.identity().certificate, serving.certificate);

    let file = folder.path().join("data/agent/joined.json");
    let written = std::fs::metadata(&file).unwrap();
    assert_eq!(written.permissions().mode() & 0o777, 0o600);
    assert_eq!(certificates.renew_if_due(now_secs()).await, []);
    assert_eq!(std::fs::metadata(&file).unwrap().modified().unwrap(), written.modified().unwrap(), "nothing is due");
    let scope_ended = scope.stop(LIFE * 3).await;
    assert!(scope_ended);
    let again = join(&config).await.unwrap().credentials;
    assert_eq!(again.ends_secs(), until, "a start without the server uses the saved certificates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_follows_a_ca_rotation_with_its_old_token() {
    let folder = tempfile::tempdir().unwrap();
    let open = || Arc::new(Pki::open(&folder.path().join("tls"), vec!["127.0.0.1".into()], now_secs()).unwrap());
    let token = JoinToken::new("server", "sesame", open().server_ca.pem()).reveal();
    let (scope, data_dir) = (Scope::root("test"), folder.path().join("data"));
    let restart_both = async || {
        let pki = open();
        let (_, server) =
            TestServer::start(&pki, &scope, admitting(&pki, &Arc::new(true.into()), &Arc::default())).await;
        let config = agent(&data_dir, &server.authority(), &token);
        let server = join(&config).await.unwrap().credentials.backend.servers().remove(0);
        assert_eq!(get(&server.remote, NODE, "/who").await, (200, NODE.to_owned()));
        assert!(certificates(&data_dir).unwrap().contains(&("server-ca", pki.server_ca.pem().to_owned())));
        pki
    };
    let old = restart_both().await;
    rotation::stage(&old, &rotation::begin(&old.shared().unwrap(), &Default::default(), now_secs()).unwrap()).unwrap();
    let both = restart_both().await;
    rotation::stage(&both, &rotation::finish(&both.shared().unwrap()).unwrap()).unwrap();
    let new = restart_both().await;
    assert!(!new.server_ca.anchors().contains(old.server_ca.der()));
    scope.stop(LIFE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_records_its_name_before_it_saves_the_response() {
    let folder = tempfile::tempdir().unwrap();
    let pki = Arc::new(Pki::open(&folder.path().join("tls"), vec!["127.0.0.1".into()], now_secs()).unwrap());
    let scope = Scope::root("test");
    let (_, server) = TestServer::start(&pki, &scope, admitting(&pki, &Arc::new(true.into()), &Arc::default())).await;
    let mut config = agent(&folder.path().join("data"), &server.authority(), &token_of(&pki));
    config.remember_name = |dir, name| {
        assert!(!dir.join("joined.json").exists(), "an agent that ends here would have joined without a name");
        std::fs::write(dir.join("granted"), name).unwrap();
    };

    join(&config).await.unwrap();

    let dir = folder.path().join("data/agent");
    assert_eq!(std::fs::read_to_string(dir.join("granted")).unwrap(), "edge-1");
    assert!(dir.join("joined.json").exists());
    scope.stop(LIFE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_names_the_remedy_for_a_server_that_is_too_old() {
    let folder = tempfile::tempdir().unwrap();
    let pki = Arc::new(Pki::open(&folder.path().join("tls"), vec!["127.0.0.1".into()], now_secs()).unwrap());
    let scope = Scope::root("test");
    let (server, at) = TestServer::start(&pki, &scope, admitting(&pki, &Arc::new(true.into()), &Arc::default())).await;
    let config = agent(&folder.path().join("data"), &at.authority(), &token_of(&pki));
    let credentials = join(&config).await.unwrap().credentials;

    *server.version.lock() = "v1.36.2+skiff0.4.0";
    let Err(JoinError::Unreachable(status)) = renew(&config, &credentials).await else { panic!("not refused for now") };
    assert!(status.message.contains("on the machines with 0.4 first"), "{status}");
    scope.stop(LIFE).await;
}

#[test]
fn a_saved_response_from_before_network_policies_enforces_them() {
    let old = r#"{"clusterCidrs":[],"serviceCidrs":[],"nodePorts":[1,2],"clusterDns":[],"clusterDomain":""}"#;
    let network: super::ClusterNetwork = serde_json::from_str(old).unwrap();
    assert!(NetworkConfig::from(network).has_policies);
}
