//! Charts in OCI registries. The Job's image supports `repo` and `authSecret` only for HTTP repositories.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::Chart;
use skiff_client::Snapshot;
use skiff_object::TreePath;
use skiff_object::tree::json;

/// The chart's `oci://` URL, from `chart` alone or with `repo`.
pub(super) fn url(chart: &Chart<'_>) -> Option<String> {
    let (repository, name) = (chart.tree.text("spec.repo").trim(), chart.tree.text("spec.chart").trim());
    [name.to_owned(), format!("{}/{name}", repository.trim_end_matches('/'))]
        .into_iter()
        .find(|url| url.starts_with("oci://"))
}

/// Docker's `config.json`, in base64, if the registry's credentials are in `authSecret`.
pub(super) fn login(snap: &Snapshot, chart: &Chart<'_>) -> Option<String> {
    let url = url(chart).filter(|_| chart.tree.text("spec.dockerRegistrySecret.name").is_empty())?;
    let secret = chart.secret(snap, chart.tree.at("spec.authSecret.name")?.as_str()?)?;
    let [user, password] =
        ["data.username", "data.password"].map(|path| BASE64_STANDARD.decode(secret.at(path)?.as_str()?).ok());
    let auth = BASE64_STANDARD.encode([user?.trim_ascii_end(), password?.trim_ascii_end()].join(&b':'));
    let host = match url.split('/').nth(2)? {
        "docker.io" | "registry-1.docker.io" => "https://index.docker.io/v1/",
        host => host,
    };
    let mut config = json!({});
    config["auths"][host]["auth"] = auth.into();
    Some(BASE64_STANDARD.encode(config.to_string()))
}
