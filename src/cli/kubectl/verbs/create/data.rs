//! Generators of ConfigMaps and Secrets.

use crate::fields::to_base64;
use crate::key_values::{self, Sources};
use crate::manifests;
use crate::prelude::*;
use skiff_security::{Identity, tls};

pub const COMMANDS: &[Command] = &[
    generator!("configmap|cm", "NAME", "v1/ConfigMap", [SOURCES, HASH], |cx| content(cx, json!({"kind": "ConfigMap"}))),
    generator!("secret generic", "NAME", "v1/Secret", [SOURCES, HASH, "--type=TYPE  Type of the Secret"], generic),
    generator!("secret tls", "NAME", "v1/Secret", [TLS, HASH], key_pair),
    generator!("secret docker-registry", "NAME", "v1/Secret", [REGISTRY, HASH], registry),
];

const HASH: &str = "--append-hash  Append a hash of the content to the name";
const SOURCES: &str = "
    --from-literal=KEY=VALUE  Entry; repeatable
    --from-file=[KEY=]PATH  File, or directory of files; repeatable
    --from-env-file=FILE  File with lines of KEY=VALUE; repeatable";
const TLS: &str = "
    --cert=FILE  Certificate in PEM
    --key=FILE  Its private key in PEM";
const REGISTRY: &str = "
    --docker-server=HOST  Registry [default: Docker Hub]
    --docker-username=NAME  User
    --docker-password=TEXT  Password
    --docker-email=ADDRESS  Email address
    --from-file=FILE  Existing config.json of Docker";

fn content(cx: &Context, mut object: Tree) -> Result<Tree> {
    let sources = Sources {
        literals: cx.all("from-literal"),
        files: cx.list("from-file"),
        env_files: cx.list("from-env-file"),
        reads_environment: true,
    };
    sources.add_to(&mut object, &|path| Ok(path.into()))?;
    Ok(object)
}

fn generic(cx: &Context) -> Result<Tree> {
    content(cx, json!({"kind": "Secret", "type": cx.text("type")}))
}

fn key_pair(cx: &Context) -> Result<Tree> {
    let identity = Identity {
        certificate: manifests::read_text(cx.required("cert")?)?,
        key: manifests::read_text(cx.required("key")?)?,
    };
    tls::unverified_client_config(Some(&identity)).context("--cert and --key are not a usable key pair")?;
    let data =
        json!({"tls.crt": to_base64(identity.certificate.as_bytes()), "tls.key": to_base64(identity.key.as_bytes())});
    Ok(json!({"type": "kubernetes.io/tls", "data": data}))
}

fn registry(cx: &Context) -> Result<Tree> {
    cx.exclusive(&["from-file", "docker-username"])?;
    let config = if let Some(file) = cx.value("from-file") {
        manifests::read_text(file.trim_start_matches(".dockerconfigjson="))?
    } else {
        let (user, password) = (cx.required("docker-username")?, cx.required("docker-password")?);
        let auth = to_base64(format!("{user}:{password}").as_bytes());
        // In kubectl's order, so that both produce the same Secret.
        let fields = [("username", user), ("password", password), ("email", cx.text("docker-email")), ("auth", &auth)];
        let fields: Vec<_> = fields
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{name:?}:{}", json!(value).json()))
            .collect();
        let server = json!(or(cx.text("docker-server"), "https://index.docker.io/v1/"));
        format!(r#"{{"auths":{{{server}:{{{}}}}}}}"#, fields.join(","))
    };
    let mut secret = json!({"kind": "Secret", "type": "kubernetes.io/dockerconfigjson"});
    key_values::add(&mut secret, ".dockerconfigjson", config.as_bytes())?;
    Ok(secret)
}
