//! Environment variables of a container: Services, `envFrom`, then `env`. Later ones override earlier ones.

use std::collections::BTreeMap;

use super::env_file::Files;
use super::expand::{Budget, TooLarge};
use skiff_object::view::Service;
use skiff_pod::downward::{self, OnNode};
use skiff_pod::sources::{Entries, Sources};
use skiff_pod::spec::container::{EnvSource, KeyRef};
use skiff_pod::spec::{Container, NodePod};

pub(crate) type Env = BTreeMap<String, String>;

/// Errors are shown as `CreateContainerConfigError`.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum EnvError {
    #[error("configmap {0:?} not found")]
    NoConfigMap(String),
    #[error("secret {0:?} not found")]
    NoSecret(String),
    #[error("couldn't find key {key} in ConfigMap {namespace}/{name}")]
    NoConfigMapKey { namespace: String, name: String, key: String },
    #[error("couldn't find key {key} in Secret {namespace}/{name}")]
    NoSecretKey { namespace: String, name: String, key: String },
    #[error("{0}")]
    Downward(String),
    #[error("cannot find the volume {0:?} referenced by FileKeyRef")]
    NoFileVolume(String),
    /// The cause is only logged, since it could contain parts of the file.
    #[error("couldn't parse env file")]
    BadFile,
    #[error("environment variable key {key:?} not found in file {path:?}")]
    NoFileKey { key: String, path: String },
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

/// Builds the environment of `container`. `services` are Service variables, `files` the values of `fileKeyRef`.
pub(crate) fn environment(
    pod: &NodePod,
    container: &Container,
    services: &Env,
    sources: &Sources,
    files: &Files,
    on_node: &OnNode,
) -> Result<Env, EnvError> {
    let mut env = Env::new();
    // Overridden values count too: building them takes as long.
    let mut budget = Budget::for_environment();

    for from in &container.env_from {
        if let Some(reference) = &from.config_map_ref {
            match sources.config_maps.get(&reference.name).and_then(Option::as_ref) {
                Some(entries) => add_all(&mut env, &from.prefix, entries, &mut budget)?,
                None if reference.optional => (),
                None => return Err(EnvError::NoConfigMap(reference.name.clone())),
            }
        }
        if let Some(reference) = &from.secret_ref {
            match sources.secrets.get(&reference.name).and_then(Option::as_ref) {
                Some(entries) => add_all(&mut env, &from.prefix, entries, &mut budget)?,
                None if reference.optional => (),
                None => return Err(EnvError::NoSecret(reference.name.clone())),
            }
        }
    }

    for var in &container.env {
        let value = match &var.value_from {
            Some(source) if var.value.is_empty() => {
                let value = value_from(pod, container, source, sources, files, on_node)?;
                budget.spend(value.as_ref().map_or(0, String::len))?;
                value
            }
            _ => Some(
                budget.expand(&var.value, |name| env.get(name).or_else(|| services.get(name)).map(String::as_str))?,
            ),
        };
        if let Some(value) = value {
            env.insert(var.name.clone(), value);
        }
    }
    for (name, value) in services {
        env.entry(name.clone()).or_insert_with(|| value.clone());
    }
    Ok(env)
}

fn add_all(env: &mut Env, prefix: &str, entries: &Entries, budget: &mut Budget) -> Result<(), TooLarge> {
    for (key, value) in entries {
        // A binary value of a Secret would reach the process damaged, or keep it from starting.
        if let Ok(text) = std::str::from_utf8(value) {
            budget.spend(prefix.len() + key.len() + text.len())?;
            env.insert(format!("{prefix}{key}"), text.to_owned());
        }
    }
    Ok(())
}

/// `None` if an optional reference does not exist: the variable is omitted.
fn value_from(
    pod: &NodePod,
    container: &Container,
    source: &EnvSource,
    sources: &Sources,
    files: &Files,
    on_node: &OnNode,
) -> Result<Option<String>, EnvError> {
    let namespace = || pod.namespace().to_owned();
    if let Some(reference) = &source.field_ref {
        return downward::field(pod, on_node, &reference.field_path).map(Some).map_err(EnvError::Downward);
    }
    if let Some(reference) = &source.resource_field_ref {
        let about = match reference.container_name.as_str() {
            "" => Ok(container),
            name => pod.container(name).map(|(_, other)| other).ok_or_else(|| format!("container {name} not found")),
        };
        let defaults = downward::default_limits(pod, on_node);
        let value = about.and_then(|about| downward::resource(about, &defaults, reference));
        return value.map(Some).map_err(EnvError::Downward);
    }
    if let Some(KeyRef { name, key, optional }) = &source.config_map_key_ref {
        let entries = sources.config_maps.get(name).and_then(Option::as_ref);
        return match entries.map(|entries| entries.get(key)) {
            Some(Some(value)) => Ok(Some(String::from_utf8_lossy(value).into_owned())),
            _ if *optional => Ok(None),
            None => Err(EnvError::NoConfigMap(name.clone())),
            Some(None) => {
                Err(EnvError::NoConfigMapKey { namespace: namespace(), name: name.clone(), key: key.clone() })
            }
        };
    }
    if let Some(KeyRef { name, key, optional }) = &source.secret_key_ref {
        let entries = sources.secrets.get(name).and_then(Option::as_ref);
        return match entries.map(|entries| entries.get(key)) {
            Some(Some(value)) => Ok(Some(String::from_utf8_lossy(value).into_owned())),
            _ if *optional => Ok(None),
            None => Err(EnvError::NoSecret(name.clone())),
            Some(None) => Err(EnvError::NoSecretKey { namespace: namespace(), name: name.clone(), key: key.clone() }),
        };
    }
    if let Some(reference) = &source.file_key_ref {
        let value = files.get(reference).cloned().unwrap_or(Ok(String::new()))?;
        return match value.is_empty() {
            false => Ok(Some(value)),
            true if reference.optional => Ok(None),
            true => Err(EnvError::NoFileKey { key: reference.key.clone(), path: reference.path.clone() }),
        };
    }
    Ok(Some(String::new()))
}

/// Service environment variables (Docker links). Of two Services with one name, the later one counts.
pub(crate) fn of_services<'a>(services: impl IntoIterator<Item = (&'a str, &'a Service)>) -> Env {
    let has_address = |(_, service): &(&str, &Service)| !service.spec.cluster_ip.is_empty() && !service.is_headless();
    let services: BTreeMap<&str, &Service> = services.into_iter().filter(has_address).collect();

    let mut env = Env::new();
    for (name, service) in services {
        let ip = &service.spec.cluster_ip;
        let Some(first) = service.spec.ports.first() else { continue };
        let prefix = variable_name(name);
        env.insert(format!("{prefix}_SERVICE_HOST"), ip.clone());
        env.insert(format!("{prefix}_SERVICE_PORT"), first.port.to_string());
        let host = if ip.contains(':') { format!("[{ip}]") } else { ip.clone() };
        let url = |port: &skiff_object::view::ServicePort| {
            format!("{}://{host}:{}", protocol(&port.protocol).to_lowercase(), port.port)
        };
        env.insert(format!("{prefix}_PORT"), url(first));
        for port in &service.spec.ports {
            if !port.name.is_empty() {
                let key = format!("{prefix}_SERVICE_PORT_{}", variable_name(&port.name));
                env.insert(key, port.port.to_string());
            }
            let key = format!("{prefix}_PORT_{}_{}", port.port, protocol(&port.protocol).to_uppercase());
            env.insert(key.clone(), url(port));
            env.insert(format!("{key}_PROTO"), protocol(&port.protocol).to_lowercase());
            env.insert(format!("{key}_PORT"), port.port.to_string());
            env.insert(format!("{key}_ADDR"), ip.clone());
        }
    }
    env
}

fn protocol(text: &str) -> &str {
    if text.is_empty() { "TCP" } else { text }
}

fn variable_name(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use skiff_pod::spec::container::FileKeyRef;

    fn pod(env: serde_json::Value) -> NodePod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns"},
            "spec": {"containers": [{"name": "c", "env": env}]}
        }))
        .unwrap()
    }

    fn run(env: serde_json::Value, sources: &Sources) -> Result<Env, EnvError> {
        let pod = pod(env);
        let services = Env::from([("WEB_SERVICE_HOST".into(), "10.43.0.9".into())]);
        let reference = |key: &str, optional| FileKeyRef { key: key.into(), optional, ..FileKeyRef::default() };
        let files = Files::from([
            (reference("a", false), Ok("1".into())),
            (reference("b", false), Ok(String::new())),
            (reference("b", true), Ok(String::new())),
        ]);
        environment(&pod, &pod.spec.containers[0], &services, sources, &files, &OnNode::default())
    }

    #[test]
    fn a_key_that_its_file_lacks_is_an_error_unless_it_is_optional() {
        let read = |key: &str, optional: bool| {
            let reference = json!({"fileKeyRef": {"key": key, "optional": optional}});
            run(json!([{"name": "A", "valueFrom": reference}]), &Sources::default()).map(|env| env.get("A").cloned())
        };
        assert_eq!(read("a", false), Ok(Some("1".into())));
        assert_eq!(read("b", true), Ok(None));
        assert!(read("b", false).unwrap_err().to_string().contains("key \"b\" not found in file"));
    }

    #[test]
    fn later_variables_see_earlier_ones_and_services() {
        let env = run(
            json!([{"name": "A", "value": "1"}, {"name": "B", "value": "$(A)/$(WEB_SERVICE_HOST)/$(NO)"},
                   {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]),
            &Sources::default(),
        )
        .unwrap();
        assert_eq!((env["B"].as_str(), env["N"].as_str()), ("1/10.43.0.9/$(NO)", "p"));
    }

    #[test]
    fn a_missing_key_is_told_unless_it_is_optional() {
        let reference = |optional| json!([{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "k", "optional": optional}}}]);
        let mut sources = Sources::default();
        assert_eq!(run(reference(false), &sources).unwrap_err().to_string(), "configmap \"m\" not found");
        sources.config_maps.insert("m".into(), Some(Entries::new()));
        let error = run(reference(false), &sources).unwrap_err();
        assert_eq!(error.to_string(), "couldn't find key k in ConfigMap ns/m");
        assert!(!run(reference(true), &sources).unwrap().contains_key("A"));
    }

    #[test]
    fn services_are_told_as_docker_links_were() {
        let service: Service = serde_json::from_value(json!({
            "spec": {"clusterIP": "10.43.0.1", "ports": [{"name": "https", "port": 443, "protocol": "TCP"}]}
        }))
        .unwrap();
        let env = of_services([("my-api", &service)]);
        assert_eq!(env["MY_API_SERVICE_PORT_HTTPS"], "443");
        assert_eq!(env["MY_API_PORT"], "tcp://10.43.0.1:443");
        assert_eq!(env["MY_API_PORT_443_TCP_ADDR"], "10.43.0.1");
        assert_eq!(env.len(), 8);
    }

    #[test]
    fn variables_cannot_multiply_each_other_or_their_sources() {
        let nested = (1..10).map(|n| json!({"name": format!("V{n}"), "value": format!("$(V{})", n - 1).repeat(10)}));
        let nested = std::iter::once(json!({"name": "V0", "value": "0123456789"})).chain(nested).collect();
        let copies = json!(vec![json!({"name": "A", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "k"}}}); 7]);
        let entries = Entries::from([("k".into(), vec![b'x'; 1 << 20])]);
        let sources = Sources { config_maps: [("m".into(), Some(entries))].into(), ..Sources::default() };

        for env in [nested, copies] {
            let message = "the size of the environment exceeds 6291456 bytes after expansion";
            assert_eq!(run(env, &sources).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn a_service_of_the_namespace_replaces_that_of_the_api_server() {
        let service = |ip: &str, port: u16| -> Service {
            serde_json::from_value(json!({"spec": {"clusterIP": ip, "ports": [{"port": port}]}})).unwrap()
        };
        let api_server = service("10.43.0.1", 443);
        let with = |own: &Service| of_services([("kubernetes", &api_server), ("kubernetes", own)]);

        assert!(!with(&service("10.43.0.9", 80)).contains_key("KUBERNETES_PORT_443_TCP"));
        assert_eq!(with(&service("None", 80))["KUBERNETES_SERVICE_HOST"], "10.43.0.1");
    }
}
