//! Reads and writes objects of any kind by their path.

use serde_json::Value;
use skiff_harness::wait;

pub struct Objects(pub kube::Client);

impl Objects {
    /// The object; null if it cannot be read.
    pub async fn get(&self, path: &str) -> Value {
        self.send(http::Request::get(path), "").await.unwrap_or_default()
    }

    /// Server-side apply, without force, of an object with these fields in YAML. Waits until the kind is served.
    pub async fn apply(&self, path: &str, kind: &str, fields: &str) {
        let parts: Vec<&str> = path.split('/').collect();
        let version = if parts[1] == "api" { "v1".to_owned() } else { parts[2..4].join("/") };
        let (collection, name) = path.rsplit_once('/').expect("a name");
        self.until(collection, |list| !list.is_null()).await;
        let mut object: Value =
            serde_yaml::from_str(&format!("{{apiVersion: {version}, kind: {kind}, {fields}}}")).expect("YAML");
        object["metadata"]["name"] = name.into();
        let request = http::Request::patch(format!("{path}?fieldManager=test"));
        self.send(request.header("content-type", "application/apply-patch+yaml"), &object.to_string())
            .await
            .expect(path);
    }

    pub async fn patch(&self, path: &str, patch: Value) {
        let request = http::Request::patch(path).header("content-type", "application/merge-patch+json");
        self.send(request, &patch.to_string()).await.expect(path);
    }

    pub async fn delete(&self, path: &str) {
        self.send(http::Request::delete(path), "").await.expect(path);
    }

    pub async fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let look = async || {
            let object = self.get(path).await;
            if holds(&object) { Ok(object) } else { Err(object.to_string()) }
        };
        wait::DEFAULT.until_ok(path, look).await
    }

    /// Waits until the object's JSON contains `text`.
    pub async fn until_has(&self, path: &str, text: &str) -> Value {
        self.until(path, |object| object.to_string().contains(text)).await
    }

    async fn send(&self, request: http::request::Builder, body: &str) -> kube::Result<Value> {
        self.0.request(request.body(body.into()).expect("a request")).await
    }
}
