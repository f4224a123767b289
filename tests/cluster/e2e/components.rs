//! Built-in components: metrics, storage and DNS.

use super::cluster::{Cluster, IMAGE};

/// Pods that each use a tenth of a core, and an autoscaler that targets a quarter of that.
fn busy(replicas: u32) -> String {
    format!(
        r#"
apiVersion: apps/v1
kind: Deployment
metadata: {{name: busy}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: busy}}}}
  template:
    metadata: {{labels: {{app: busy}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: {IMAGE}
        command: [sh, -c, "while true; do :; done"]
        resources: {{requests: {{cpu: 50m}}, limits: {{cpu: 100m}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{name: busy}}
spec:
  scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: busy}}
  maxReplicas: 2
  metrics: [{{type: Resource, resource: {{name: cpu, target: {{type: Utilization, averageUtilization: 50}}}}}}]
"#
    )
}

pub fn top_and_autoscale(c: &mut Cluster) {
    c.apply("apply -f -", &busy(1));
    c.kubectl("rollout status deployment/busy --timeout=60s");
    c.wait("metrics of the node", |c| c.try_kubectl("top node walker --no-headers").is_some());
    let cpu = |line: String| -> Option<u32> { line.split_whitespace().nth(1)?.strip_suffix('m')?.parse().ok() };
    c.wait("metrics of the pod", |c| {
        let top = c.try_kubectl("top pod -l app=busy --no-headers").and_then(cpu);
        top.is_some_and(|millis| (60..150).contains(&millis))
    });
    let table = c.kubectl("get pods.metrics.k8s.io");
    assert!(table.contains("CPU") && table.contains("MEMORY") && table.contains("busy-"), "{table}");
    c.wait("a second pod", |c| c.kubectl("get deployment busy -o jsonpath={.spec.replicas}") == "2");

    // An APIService overrides the built-in metrics API until it is deleted.
    let service = r#"
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.metrics.k8s.io}
spec:
  service: {name: metrics-server, namespace: kube-system}
  group: metrics.k8s.io
  version: v1beta1
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
"#;
    c.apply("apply -f -", service);
    c.wait("the APIService to take over", |c| c.try_kubectl("top node").is_none());
    c.kubectl("delete apiservice v1beta1.metrics.k8s.io");
    c.wait("the API to be back", |c| c.try_kubectl("top node").is_some());
}

fn claim(name: &str, size: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec:
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: {size}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: {IMAGE}
    command: [sleep, "3600"]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}]
"#
    )
}

pub fn claims(c: &mut Cluster) {
    c.apply("apply -f -", &claim("data", "1Gi"));
    c.kubectl("wait --for=condition=Ready pod/data --timeout=60s");
    c.exec("data", "echo kept > /data/file");
    let volume = c.kubectl("get pvc data -o jsonpath={.spec.volumeName}");
    let path = c.kubectl(&format!("get pv {volume} -o jsonpath={{.spec.local.path}}"));
    assert!(path.starts_with(c.data_dir().join("storage").to_str().unwrap()), "{path}");
    assert_eq!(std::fs::read_to_string(format!("{path}/file")).unwrap(), "kept\n");

    c.kubectl("patch pvc data --type=merge -p {\"spec\":{\"resources\":{\"requests\":{\"storage\":\"2Gi\"}}}}");
    c.wait("the claim to grow", |c| c.kubectl("get pvc data -o jsonpath={.status.capacity.storage}") == "2Gi");

    c.kubectl("delete pod/data pvc/data");
    c.wait("the volume to be deleted", |c| c.try_kubectl(&format!("get pv {volume}")).is_none());
    assert!(!std::path::Path::new(&path).exists(), "the volume's data is deleted");

    c.apply("apply -f -", &claim("huge", "900Ti"));
    c.wait("the cause", |c| {
        let events = c.kubectl("get events --field-selector=involvedObject.name=huge,reason=ProvisioningFailed");
        events.contains("the claim requests 900Ti, but the file system of")
    });
}

pub fn names(c: &mut Cluster) {
    c.kubectl(&format!("run client --image={IMAGE} --restart=Never -- sleep 3600"));
    c.kubectl("wait --for=condition=Ready pod/client --timeout=60s");
    let config = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data:
  all.override: |
    hosts {
      192.0.2.20 nas.lan
    }
    rewrite name api.shop.example kubernetes.default.svc.cluster.local
    etcd
  lab.server: |
    lab.example {
      hosts lab.hosts
    }
  lab.hosts: 192.0.2.30 a.lab.example
"#;
    c.apply("apply -f - --namespace=kube-system", config);
    let resolve = |c: &Cluster, name: &str| c.exec("client", &format!("nslookup {name} || true"));
    c.wait("the new name", |c| resolve(c, "nas.lan").contains("192.0.2.20"));
    assert!(resolve(c, "a.lab.example").contains("192.0.2.30"));
    assert!(resolve(c, "b.lab.example").contains("NXDOMAIN"));
    let api = c.kubectl("get service kubernetes --namespace=default -o jsonpath={.spec.clusterIP}");
    assert!(resolve(c, "api.shop.example").contains(&api));
    let node = c.kubectl("get node walker -o jsonpath={.status.addresses[0].address}");
    assert!(resolve(c, "walker.").contains(&node));
    c.wait("a warning about the unsupported plugin", |c| {
        let events =
            c.kubectl("get events --namespace=kube-system --field-selector=involvedObject.name=coredns-custom");
        events.contains("the plugin etcd is not supported")
    });
    c.kubectl("delete configmap coredns-custom --namespace=kube-system");
    c.wait("the name to be removed", |c| !resolve(c, "nas.lan").contains("192.0.2.20"));
}
