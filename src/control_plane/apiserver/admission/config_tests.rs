//! Tests of configured admission with complete requests.

use super::*;
use crate::tests::{World, world_admitting};
use skiff_object::tree::json;

const HEAD: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:";
const POD_SECURITY: &str = "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";

/// Loads these settings of PodSecurity from a second file. Pods need no service account.
fn load(settings: &str) -> Result<Config, String> {
    let (dir, mut config) = (tempfile::tempdir().unwrap(), Config::default());
    std::fs::write(dir.path().join("main"), format!("{HEAD} [{{name: PodSecurity, path: second}}]")).unwrap();
    std::fs::write(dir.path().join("second"), format!("{{{POD_SECURITY}, {settings}}}")).unwrap();
    config.switch("ServiceAccount", false)?;
    config.load(&dir.path().join("main")).map(|_| config)
}

async fn create_host_pod(world: &World, namespace: &str) -> (u16, Tree) {
    let spec = json!({"hostPID": true, "containers": [{"name": "c", "image": "x:1"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    world.send(&format!("POST /api/v1/namespaces/{namespace}/pods"), pod).await
}

#[tokio::test]
async fn pod_security_defaults_apply_without_labels_and_exemptions() {
    let settings = "defaults: {enforce: baseline, enforce-version: v1.30}, exemptions: {namespaces: [exempt]}";
    let world = world_admitting(load(settings).unwrap()).await;
    let (code, status) = create_host_pod(&world, "default").await;
    assert!(code == 403 && status.text("message").contains("violates PodSecurity \"baseline:v1.30\""), "{status}");
    for (name, level) in [("labelled", "privileged"), ("exempt", "restricted")] {
        let metadata = json!({"name": name, "labels": {"pod-security.kubernetes.io/enforce": level}});
        world
            .ok("POST /api/v1/namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
            .await;
        assert_eq!(create_host_pod(&world, name).await.0, 201, "{name}");
    }
}

#[tokio::test]
async fn only_matching_exemptions_apply() {
    for (exemptions, code) in [("usernames: [admin]", 201), ("usernames: [other], runtimeClasses: ['', kata]", 403)] {
        let config = load(&format!("defaults: {{enforce: baseline}}, exemptions: {{{exemptions}}}")).unwrap();
        assert_eq!(create_host_pod(&world_admitting(config).await, "default").await.0, code, "{exemptions}");
    }
}

#[test]
fn mistakes_in_the_pod_security_configuration_are_errors() {
    for (settings, error) in [
        ("defaults: {enforce: strict}", "defaults.enforce: must be one of"),
        ("defaults: {enforced: baseline}", "defaults.enforced: unknown field"),
        ("default: {enforce: baseline}", "unknown field `default`"),
        ("exemptions: {users: [a]}", "unknown field `users`"),
    ] {
        let message = load(settings).unwrap_err();
        assert!(message.contains(error), "{message}");
    }
}

#[tokio::test]
async fn optional_plugins_run_only_when_enabled() {
    for (is_enabled, policy, code) in [(false, "IfNotPresent", 201), (true, "Always", 403)] {
        let mut config = load("").unwrap();
        for name in OFF_BY_DEFAULT.iter().filter(|_| is_enabled) {
            assert_eq!(config.switch(name, true), Ok(None));
        }
        let world = world_admitting(config).await;
        let (_, pod) = create_host_pod(&world, "default").await;
        assert_eq!(pod.items("spec.containers")[0].text("imagePullPolicy"), policy);
        let spec = json!({"externalIPs": ["192.0.2.7"], "ports": [{"port": 80}]});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": spec});
        assert_eq!(world.send("POST /api/v1/namespaces/default/services", service).await.0, code);
    }
}

/// The configuration of this main file, and its warnings.
fn load_main(text: &str) -> Result<(Config, String), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let mut config = Config::default();
    config.switch("ServiceAccount", false)?;
    let warnings = config.load(file.path())?;
    Ok((config, warnings.concat()))
}

fn entry(settings: &str) -> String {
    format!("\n- {{name: PodSecurity, configuration: {{{POD_SECURITY}, {settings}}}}}")
}

#[tokio::test]
async fn the_first_configuration_of_a_plugin_applies() {
    let (config, warnings) =
        load_main(&format!("{HEAD}{}{}", entry("defaults: {enforce: baseline}"), entry(""))).unwrap();
    assert!(warnings.contains("the first one applies"), "{warnings}");
    assert_eq!(create_host_pod(&world_admitting(config).await, "default").await.0, 403);
}

#[test]
fn the_first_version_of_the_file_is_read() {
    let head = HEAD.replace("apiserver.config.k8s.io/v1", LEGACY_VERSION);
    assert_eq!(load_main(&format!("{head}{}", entry(""))).unwrap().1, "");
}

#[test]
fn no_level_is_lost_to_a_mistake() {
    let twice = entry("defaults: {enforce: baseline}, defaults: {warn: baseline}");
    assert!(load_main(&format!("{HEAD}{twice}")).unwrap_err().contains("duplicate field"));
    assert!(
        load_main(&format!("{HEAD} [{{name: PodSecurity, path: [a]}}]")).unwrap_err().contains("expected a string")
    );
}

#[test]
fn an_exemption_that_matches_nothing_is_a_warning() {
    let (_, warnings) = load_main(&format!("{HEAD}{}", entry("exemptions: {namespaces: [a, 'kube-*']}"))).unwrap();
    assert_eq!(warnings, "PodSecurity: ignoring \"kube-*\" in exemptions.namespaces: invalid or repeated");
}

#[test]
fn a_mistake_in_a_configuration_without_effect_is_a_warning() {
    let (_, warnings) = load_main(&format!("{HEAD} [{{name: Other, configuration: {{a: 1, a: 2}}}}]")).unwrap();
    assert!(warnings.contains("duplicate field"), "{warnings}");
}
