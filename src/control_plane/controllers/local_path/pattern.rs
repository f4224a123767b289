//! Renders storage class patterns such as `{{ .PVC.Namespace }}/{{ .PVC.Name }}/data`. Pure.
//!
//! They are Go templates. Only the claim's metadata fields and `index` are supported.

use skiff_object::{Tree, TreePath};

/// The data available to a pattern.
pub struct PatternData<'a> {
    pub volume: &'a str,
    /// Metadata of the claim.
    pub claim: &'a Tree,
}

impl PatternData<'_> {
    /// Expands the expressions in double braces. A missing label or annotation is empty.
    pub fn render(&self, pattern: &str) -> Result<String, String> {
        let mut out = String::new();
        let mut rest = pattern;
        while let Some((before, action)) = rest.split_once("{{") {
            let (action, after) = action.split_once("}}").ok_or_else(|| format!("{pattern:?}: }}}} is missing"))?;
            let (trims_before, trims_after) = (action.starts_with("- "), action.ends_with(" -"));
            out.push_str(if trims_before { before.trim_end() } else { before });
            let action = action.trim_start_matches("- ").trim_end_matches(" -").trim();
            let value = self.value(action).ok_or_else(|| {
                format!(
                    "{pattern:?}: {action:?} is not supported; want .PVName, .PVC.Namespace, .PVC.Name, .PVC.UID, \
                     .PVC.Labels.KEY, .PVC.Annotations.KEY or index .PVC.Labels \"KEY\""
                )
            })?;
            out.push_str(value);
            rest = if trims_after { after.trim_start() } else { after };
        }
        out.push_str(rest);
        Ok(out)
    }

    fn value(&self, action: &str) -> Option<&str> {
        if let Some(call) = action.strip_prefix("index ") {
            let (map, key) = call.trim().split_once(char::is_whitespace)?;
            let key = key.trim();
            let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"'));
            return self.entry(map, key.filter(|key| !key.contains(['"', '\\']))?);
        }
        Some(match action {
            ".PVName" => self.volume,
            ".PVC.Namespace" => self.claim.text("namespace"),
            ".PVC.Name" => self.claim.text("name"),
            ".PVC.UID" => self.claim.text("uid"),
            other => {
                let (map, key) = other.rsplit_once('.')?;
                let is_name = key.chars().all(|c| c.is_alphanumeric() || c == '_');
                return self.entry(map, is_name.then_some(key)?);
            }
        })
    }

    fn entry(&self, map: &str, key: &str) -> Option<&str> {
        let field = match map {
            ".PVC.Labels" => "labels",
            ".PVC.Annotations" => "annotations",
            _ => return None,
        };
        let found = self.claim.map(field).and_then(|entries| entries.get(key)).and_then(Tree::as_str);
        Some(found.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn render(pattern: &str) -> Result<String, String> {
        let claim = json!({
            "name": "data", "namespace": "shop", "uid": "u",
            "labels": {"tier": "db", "example.com/disk": "ssd"},
        });
        PatternData { volume: "pvc-u", claim: &claim }.render(pattern)
    }

    #[test]
    fn fields_of_the_claim_are_filled_in() {
        assert_eq!(render("{{ .PVC.Namespace }}/{{.PVC.Name}}/{{ .PVName }}").unwrap(), "shop/data/pvc-u");
        assert_eq!(render("a {{- .PVC.Labels.tier -}} b").unwrap(), "adbb");
        assert_eq!(render(r#"{{ index .PVC.Labels "example.com/disk" }}"#).unwrap(), "ssd");
        assert_eq!(render("x{{ .PVC.Annotations.none }}y").unwrap(), "xy");
        assert_eq!(render("plain").unwrap(), "plain");
    }

    #[test]
    fn unsupported_expressions_are_reported() {
        assert!(render("{{ if .PVName }}").unwrap_err().contains("\"if .PVName\" is not supported"));
        assert!(render("{{ .PVName").unwrap_err().contains("}} is missing"));
    }
}
