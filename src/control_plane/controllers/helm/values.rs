//! The values of a chart: files in the order in which Helm merges them, and `--set` arguments.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::{Chart, DOCKER_CONFIG, registry};
use skiff_client::Snapshot;
use skiff_object::codec::yaml;
use skiff_object::kind::SECRET;
use skiff_object::{ObjectRef, Tree, TreePath};

pub(super) const SECRET_TYPE: &str = "helmcharts.helm.cattle.io/values";

/// The files in `/config`, in base64.
#[derive(Default)]
pub(super) struct Files {
    pub data: BTreeMap<String, String>,
    /// The content whose change runs the Job again.
    pub tracked: Vec<String>,
}

impl Files {
    fn add(&mut self, content: String, is_tracked: bool) {
        self.tracked.extend(is_tracked.then(|| content.clone()));
        self.data.insert(format!("values-{:04}.yaml", self.data.len()), content);
    }
}

pub(super) fn files(snap: &Snapshot, chart: &Chart<'_>) -> Result<Files, String> {
    let mut files = Files::default();
    for (kind, object) in [("HelmChart", &chart.tree), ("HelmChartConfig", &chart.config)] {
        let content = object.text("spec.valuesContent");
        if !content.is_empty() {
            yaml::documents(content.as_bytes()).map_err(|error| format!("valuesContent of the {kind}: {error}"))?;
            files.add(BASE64_STANDARD.encode(content), true);
        }
        if let Some(values) = object.at("spec.values") {
            files.add(BASE64_STANDARD.encode(values.to_string()), true);
        }
        for source in object.items("spec.valuesSecrets") {
            let (name, is_tracked) = (source.text("name"), source.flag("ignoreUpdates") != Some(true));
            let secret = chart.secret(snap, name).unwrap_or_default();
            files.tracked.push(source.to_string());
            for key in source.items("keys").iter().filter_map(Tree::as_str) {
                match secret.get("data").and_then(|data| data.get(key)?.as_str()) {
                    Some(content) => files.add(content.to_owned(), is_tracked),
                    None if is_tracked => return Err(format!("Secret {name} does not exist or has no key {key}")),
                    None => (),
                }
            }
        }
    }
    let authority = chart.tree.text("spec.repoCA");
    if !authority.is_empty() {
        files.tracked.push(authority.to_owned());
        files.data.insert("ca-file.pem".into(), BASE64_STANDARD.encode(authority));
    }
    if let Some(login) = registry::login(snap, chart) {
        files.tracked.push(login.clone());
        files.data.insert(DOCKER_CONFIG.into(), login);
    }
    Ok(files)
}

pub(super) fn secret_name(chart: &Chart<'_>) -> String {
    format!("chart-values-{}", chart.name())
}

/// The chart's values Secret, if an older k3s generated it. It cannot be updated: its type is immutable, and Helm would
/// read its old files too. A user's Secret of the same name is not returned.
pub(super) fn outdated_secret<'s>(snap: &'s Snapshot, chart: &Chart<'_>) -> Option<&'s ObjectRef> {
    let name = secret_name(chart);
    let secret = snap.object(&SECRET.key(chart.namespace(), &name))?;
    let tree = secret.tree();

    let is_generated =
        |file: &str| (file.starts_with("values-") && file.contains("_HelmChart")) || file == "ca-file.pem";
    let has_only_generated = tree.map("data").into_iter().flatten().all(|(file, _)| is_generated(file));
    let is_of_chart = tree.items("metadata.ownerReferences").iter().any(|it| it.text("kind") == "HelmChart");
    let mut sources = [&chart.tree, &chart.config].into_iter().flat_map(|it| it.items("spec.valuesSecrets"));
    let is_source = sources.any(|source| source.text("name") == name);

    (tree.text("type") != SECRET_TYPE && (has_only_generated || is_of_chart) && !is_source).then_some(secret)
}

/// The arguments for one entry of `spec.set`. Only numbers, booleans and null are typed; the rest stays text.
pub(super) fn set_arguments(key: &str, value: &Tree) -> [String; 2] {
    let Some(text) = value.as_str() else { return ["--set".into(), format!("{key}={value}")] };
    if ["true", "false", "null"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return ["--set".into(), format!("{key}={text}")];
    }
    // An unescaped comma would start another assignment.
    let (mut assignment, mut is_escaped) = (format!("{key}="), false);
    for c in text.chars() {
        assignment.extend((c == ',' && !is_escaped).then_some('\\').into_iter().chain([c]));
        is_escaped = c == '\\' && !is_escaped;
    }
    ["--set-string".into(), assignment]
}
