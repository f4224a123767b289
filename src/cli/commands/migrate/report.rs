//! What a migration carries over and what it does not, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use skiff_migrate::{Findings, Plan};

/// Objects that the text lists for each reason.
const LISTED_MAX: usize = 10;
/// The values of flags with these words in their name are not shown.
const CONFIDENTIAL: &[&str] = &["secret-key", "session-token", "vpn-auth"];

#[derive(Serialize)]
pub struct Report<'a> {
    datastore: &'a str,
    /// Number of objects by resource.
    objects: BTreeMap<&'a str, usize>,
    files: Vec<&'a str>,
    /// By file in `agent/images`: the names of an exported image, or none for a copied archive.
    images: BTreeMap<&'a str, &'a [String]>,
    settings: BTreeMap<&'a str, String>,
    omitted: &'a Findings,
    changed: &'a Findings,
    unreadable: &'a Findings,
    unsupported: &'a Findings,
    warnings: &'a [String],
}

impl<'a> Report<'a> {
    pub fn new(datastore: &'a str, plan: &'a Plan) -> Self {
        let mut objects = BTreeMap::new();
        plan.objects.values().for_each(|object| *objects.entry(object.key().resource()).or_default() += 1);
        let settings = plan.flags.0.iter().map(|(name, values)| {
            let is_confidential = CONFIDENTIAL.iter().any(|word| name.contains(word));
            (name.as_str(), if is_confidential { "(hidden)".to_owned() } else { values.join(",") })
        });
        let Plan { omitted, changed, unreadable, unsupported, warnings, .. } = plan;
        let files = plan.files.keys().map(String::as_str).collect();
        let images = plan.images.iter().map(|archive| (archive.name.as_str(), archive.images())).collect();
        Self {
            datastore,
            objects,
            files,
            images,
            settings: settings.collect(),
            omitted,
            changed,
            unreadable,
            unsupported,
            warnings,
        }
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.datastore.is_empty() {
            writeln!(f, "{} objects from {}:", self.objects.values().sum::<usize>(), self.datastore)?;
            self.objects.iter().try_for_each(|(resource, count)| writeln!(f, "{count:>8}  {resource}"))?;
            writeln!(f, "\nFiles: {}\n\nSettings:", self.files.join(", "))?;
            self.settings.iter().try_for_each(|(name, value)| writeln!(f, "  {name}: {value}"))?;
            writeln!(f)?;
        }
        writeln!(f, "Image archives: {}", self.images.len())?;
        for (file, names) in &self.images {
            writeln!(f, "  {}", format!("{file} {}", names.join(" ")).trim_end().escape_debug())?;
        }
        for (title, findings) in [("Omitted", self.omitted), ("Changed", self.changed), ("Unreadable", self.unreadable)]
        {
            for (reason, keys) in findings {
                writeln!(f, "\n{title} ({}): {reason}", keys.len())?;
                keys.iter().take(LISTED_MAX).try_for_each(|key| writeln!(f, "  {}", key.escape_debug()))?;
                if keys.len() > LISTED_MAX {
                    writeln!(f, "  and {} more, which --output json lists", keys.len() - LISTED_MAX)?;
                }
            }
        }
        // All of them: the user must decide about each one.
        for (reason, keys) in self.unsupported {
            writeln!(f, "\nUnsupported ({}): {}", keys.len(), reason.replace(char::is_control, " "))?;
            keys.iter().try_for_each(|key| writeln!(f, "  {}", key.escape_debug()))?;
        }
        self.warnings.iter().try_for_each(|warning| write!(f, "\nWarning: {warning}"))
    }
}
