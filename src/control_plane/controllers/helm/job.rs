//! The Job of a chart, and the objects that it needs. Variables and paths are the interface of k3s's klipper-helm image.

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

use super::policy::{self, Policy};
use super::{CHART, CHART_LABEL, CONFIG_HASH, Chart, DOCKER_CONFIG, JobSettings, registry, values};
use skiff_base::hex::hex;
use skiff_client::Snapshot;
use skiff_object::kind::{CONFIG_MAP, SECRET, SERVICE_ACCOUNT};
use skiff_object::tree::json;
use skiff_object::{Kind, Tree, TreePath};

const HOME: &str = "/home/klipper-helm";
const JOB_NAME_MAX: usize = 63;
const BACKOFF_LIMIT: i64 = 1000;
const FAILURE_POLICY: &str = "FAILURE_POLICY";
/// The image writes only its progress to the termination log. If that is empty, the kubelet reports Helm's output.
const COMMAND: [&str; 4] = ["sh", "-c", r#"entry "$@"; status=$?; true >/dev/termination-log; exit $status"#, "helm"];
/// With `failurePolicy: retry`, the image exits with 0 even if the upgrade fails again. So the release is asked.
const RETRY_SCRIPT: &str = concat!(
    r#"entry "$@" && helm status --namespace "$TARGET_NAMESPACE" "$NAME" --output json | jq -r .info.status | "#,
    "grep -qx deployed; status=$?; true >/dev/termination-log; exit $status"
);
const DEFAULT_POLICY_SCRIPT: &str = include_str!("default_policy.sh");

/// Variable, field and default. A field of the HelmChartConfig overrides that of the chart.
const VARIABLES: &[(&str, &str, &str)] = &[
    ("VERSION", "spec.version", ""),
    ("TIMEOUT", "spec.timeout", ""),
    ("HELM_DRIVER", "spec.driver", "secret"),
    ("HELM_VERSION", "spec.helmVersion", ""),
    (FAILURE_POLICY, "spec.failurePolicy", ""),
    ("SERVER_SIDE", "spec.serverSide", ""),
    ("FORCE_CONFLICTS", "spec.forceConflicts", ""),
    ("AUTH_PASS_CREDENTIALS", "spec.authPassCredentials", ""),
    ("INSECURE_SKIP_TLS_VERIFY", "spec.insecureSkipTLSVerify", ""),
    ("PLAIN_HTTP", "spec.plainHTTP", ""),
];

pub(super) struct Objects {
    pub job: Tree,
    pub inputs: Vec<(&'static Kind, Tree)>,
    /// Changes when the Job has to run again.
    pub hash: String,
}

/// Mount paths with their volume sources.
type Volumes = Vec<(String, Tree)>;

/// Fails with a message if the chart cannot be installed as specified.
pub(super) fn objects(snap: &Snapshot, chart: &Chart<'_>, settings: &JobSettings) -> Result<Objects, String> {
    let mut inputs = vec![(&SERVICE_ACCOUNT, json!({"metadata": metadata(chart, &account(chart))}))];
    let scratch = [format!("{HOME}/.cache"), format!("{HOME}/.config"), format!("{HOME}/.helm"), "/tmp".into()];
    let mut volumes: Volumes = scratch.map(|path| (path, json!({"emptyDir": {"medium": "Memory"}}))).into();
    let mut hasher = Sha256::new();
    if !chart.is_deleting() {
        let (files, name) = (values::files(snap, chart)?, values::secret_name(chart));
        hasher.update(files.tracked.join("\n"));
        volumes.extend(files.data.contains_key(DOCKER_CONFIG).then(|| docker_config(&name)));
        let secret = json!({"metadata": metadata(chart, &name), "type": values::SECRET_TYPE, "data": files.data});
        inputs.push((&SECRET, secret));
        volumes.push(("/config".into(), json!({"secret": {"secretName": name}})));
        if let Some(content) = content(chart)? {
            let (name, file) = (format!("chart-content-{}", chart.name()), format!("{}.tgz.base64", chart.name()));
            hasher.update(&content);
            inputs.push((&CONFIG_MAP, json!({"metadata": metadata(chart, &name), "data": {file: content}})));
            volumes.push(("/chart".into(), json!({"configMap": {"name": name}})));
        }
        volumes.extend(credentials(chart));
    }
    let spec = |settings, policy| {
        let pod = pod(chart, &volumes, settings, policy);
        json!({
            "backoffLimit": chart.tree.int("spec.backOffLimit").unwrap_or(BACKOFF_LIMIT),
            "template": {"metadata": {"labels": {CHART_LABEL: chart.name()}}, "spec": pod},
        })
    };
    // The server's settings are left out, so that an upgrade of skiff or a new leader upgrades no releases.
    // The default policy is left out for the same reason: finished Jobs from before it must stay current.
    let neutral = JobSettings::default();
    let hash = hex(&hasher.chain_update(spec(&neutral, Policy::of_k3s(chart)).to_string()).finalize());

    let chosen = Policy::chosen(snap, chart);
    let mut job = json!({"metadata": metadata(chart, &job_name(chart)), "spec": spec(settings, chosen)});
    job.set("metadata.annotations", json!({CONFIG_HASH: hash, policy::ANNOTATION: chosen.name()}));
    Ok(Objects { job, inputs, hash })
}

pub(super) fn account(chart: &Chart<'_>) -> String {
    format!("helm-{}", chart.name())
}

fn job_name(chart: &Chart<'_>) -> String {
    let name = format!("helm-{}-{}", if chart.is_deleting() { "delete" } else { "install" }, chart.name());
    if name.len() <= JOB_NAME_MAX {
        return name;
    }
    format!("{name:.*}{}", JOB_NAME_MAX - 8, hex(&Sha256::digest(&name)[..4]))
}

fn metadata(chart: &Chart<'_>, name: &str) -> Tree {
    let owner = json!({
        "apiVersion": CHART.api_version(), "kind": CHART.kind,
        "name": chart.name(), "uid": chart.object.meta().uid(), "controller": true,
    });
    json!({"name": name, "namespace": chart.namespace(), "labels": {CHART_LABEL: chart.name()}, "ownerReferences": [owner]})
}

fn text<'a>(chart: &'a Chart<'_>, path: &str) -> Option<&'a str> {
    Some(chart.tree.text(path).trim()).filter(|text| !text.is_empty())
}

/// The inline archive, without line breaks.
fn content(chart: &Chart<'_>) -> Result<Option<String>, String> {
    let Some(content) = text(chart, "spec.chartContent") else {
        return text(chart, "spec.chart").map(|_| None).ok_or_else(|| "set spec.chart or spec.chartContent".into());
    };
    let content: String = content.split_whitespace().collect();
    BASE64_STANDARD.decode(&content).map_err(|error| format!("spec.chartContent is not base64: {error}"))?;
    Ok(Some(content))
}

fn credentials(chart: &Chart<'_>) -> impl Iterator<Item = (String, Tree)> {
    let volumes = [
        text(chart, "spec.authSecret.name").map(|name| ("/auth".into(), json!({"secret": {"secretName": name}}))),
        text(chart, "spec.repoCAConfigMap.name").map(|name| ("/ca-files".into(), json!({"configMap": {"name": name}}))),
        text(chart, "spec.dockerRegistrySecret.name").map(docker_config),
    ];
    volumes.into_iter().flatten()
}

fn docker_config(secret: &str) -> (String, Tree) {
    let items = json!([{"key": DOCKER_CONFIG, "path": "config.json"}]);
    (format!("{HOME}/.docker"), json!({"secret": {"secretName": secret, "items": items}}))
}

fn pod(chart: &Chart<'_>, volumes: &Volumes, settings: &JobSettings, policy: Policy<'_>) -> Tree {
    let (mut sources, mut mounts) = (Vec::new(), Vec::new());
    for (index, (path, source)) in volumes.iter().enumerate() {
        let (name, mut source) = (format!("volume-{index}"), source.clone());
        mounts.push(json!({"name": name, "mountPath": path}));
        source.set("name", name);
        sources.push(source);
    }
    let restricted =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true});
    let non_root = json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    let container = json!({
        "name": "helm",
        "image": text(chart, "spec.jobImage").unwrap_or(&settings.image),
        "imagePullPolicy": "IfNotPresent",
        "command": command(chart, policy),
        "args": arguments(chart).iter().map(|it| literal(it)).collect::<Vec<_>>(),
        "env": environment(chart, settings, policy),
        "volumeMounts": mounts,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": chart.tree.at("spec.securityContext").unwrap_or(&restricted),
    });
    let mut pod = json!({
        "restartPolicy": "OnFailure",
        "serviceAccountName": account(chart),
        "enableServiceLinks": false,
        "securityContext": chart.tree.at("spec.podSecurityContext").unwrap_or(&non_root),
        "containers": [container],
        "volumes": sources,
    });
    if chart.tree.flag("spec.bootstrap") == Some(true) {
        pod.set("hostNetwork", true);
        pod.set("nodeSelector", json!({"node-role.kubernetes.io/control-plane": "true"}));
        pod.set("tolerations", json!([{"operator": "Exists", "effect": "NoSchedule"}, {"operator": "Exists", "key": "CriticalAddonsOnly"}]));
    }
    pod
}

pub(super) fn target_namespace<'a>(chart: &'a Chart<'_>) -> &'a str {
    text(chart, "spec.targetNamespace").unwrap_or(chart.namespace())
}

fn command(chart: &Chart<'_>, policy: Policy<'_>) -> [&'static str; 4] {
    let mut command = COMMAND;
    match policy {
        _ if chart.is_deleting() => (),
        Policy::Default => command[2] = DEFAULT_POLICY_SCRIPT,
        Policy::Named("retry") => command[2] = RETRY_SCRIPT,
        Policy::Named(_) => (),
    }
    command
}

fn arguments(chart: &Chart<'_>) -> Vec<String> {
    if chart.is_deleting() {
        return vec!["delete".into()];
    }
    let mut words = vec!["install", "--namespace", target_namespace(chart)];
    for (field, flag) in [("spec.createNamespace", "--create-namespace"), ("spec.takeOwnership", "--take-ownership")] {
        words.extend((chart.tree.flag(field) == Some(true)).then_some(flag));
    }
    words.extend(text(chart, "spec.version").into_iter().flat_map(|version| ["--version", version]));
    let set =
        chart.tree.map("spec.set").into_iter().flatten().flat_map(|(key, value)| values::set_arguments(key, value));
    words.into_iter().map(str::to_owned).chain(set).collect()
}

fn environment(chart: &Chart<'_>, settings: &JobSettings, policy: Policy<'_>) -> Vec<Tree> {
    let (repository, name) = (chart.tree.text("spec.repo"), chart.tree.text("spec.chart"));
    let (repository, name) = match registry::url(chart) {
        Some(url) => ("", url),
        None if repository.trim().is_empty() => (repository, name.to_owned()),
        // The image adds the repository under the release's name.
        None => (repository, format!("{}/{name}", chart.name())),
    };
    let mut variables = vec![
        ("NAME", chart.name().to_owned()),
        ("CHART", name),
        ("CHART_NAMESPACE", chart.namespace().to_owned()),
        ("TARGET_NAMESPACE", target_namespace(chart).to_owned()),
        ("REPO", repository.to_owned()),
    ];
    for (name, field, default) in VARIABLES {
        if *name == FAILURE_POLICY {
            variables.push((name, policy.variable().to_owned()));
            continue;
        }
        let value = chart.config.at(field).or(chart.tree.at(field));
        let value = value.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        variables.push((name, value.unwrap_or_else(|| (*default).to_owned())));
    }
    if chart.tree.flag("spec.bootstrap") == Some(true) {
        variables.push(("KUBERNETES_SERVICE_HOST", "127.0.0.1".into()));
        variables.push(("KUBERNETES_SERVICE_PORT", settings.api_port.to_string()));
    }
    let variables = variables.iter().chain(&settings.proxy_variables).filter(|(_, value)| !value.is_empty());
    variables.map(|(name, value)| json!({"name": name, "value": literal(value)})).collect()
}

/// Keeps the kubelet from expanding `$(NAME)`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}
