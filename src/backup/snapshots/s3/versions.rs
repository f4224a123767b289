//! Whether a bucket keeps what skiff deletes. A bucket with versioning does, until a lifecycle rule expires it.

use http::Method;

use super::{S3, S3Error, S3Request, xml};

/// Says what becomes of the objects that skiff deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletedVersions {
    /// They vanish at once, or a lifecycle rule expires them.
    Vanish,
    Stay,
    /// The bucket has versioning, but does not show its lifecycle rules, for this reason.
    MayStay(String),
}

/// Fails if the bucket does not tell whether it has versioning.
pub async fn deleted_versions(s3: &S3) -> Result<DeletedVersions, S3Error> {
    let versioning = setting(s3, "versioning", "read the bucket's versioning").await?;
    // After a suspension, the objects from before it still leave a version when they are deleted.
    if !matches!(xml::first(&versioning, "Status").as_deref(), Some("Enabled" | "Suspended")) {
        return Ok(DeletedVersions::Vanish);
    }

    match setting(s3, "lifecycle", "read the bucket's lifecycle rules").await {
        Ok(rules) if expires_versions(&rules, &s3.key("")) => Ok(DeletedVersions::Vanish),
        Ok(_) => Ok(DeletedVersions::Stay),
        Err(S3Error::Refused { code, .. }) if code == "NoSuchLifecycleConfiguration" => Ok(DeletedVersions::Stay),
        Err(S3Error::Refused { code, .. }) => Ok(DeletedVersions::MayStay(code)),
        Err(error) => Err(error),
    }
}

async fn setting(s3: &S3, name: &str, operation: &'static str) -> Result<String, S3Error> {
    let request = S3Request { query: &[(name, "")], ..S3Request::new(Method::GET, "") };
    Ok(s3.execute(operation, request).await?.text())
}

/// Whether one of the rules expires every deleted version below `folder`.
fn expires_versions(rules: &str, folder: &str) -> bool {
    xml::all(rules, "Rule").into_iter().any(|rule| {
        let Some(expiration) = xml::all(rule, "NoncurrentVersionExpiration").first().copied() else { return false };
        let is_set = |text: &str, name: &str| xml::first(text, name).is_some_and(|value| value != "0");

        // No name is written twice, so a rule that keeps some versions of each name keeps them all.
        let keeps_some = is_set(expiration, "NewerNoncurrentVersions");
        let is_selective = ["Key", "ObjectSizeGreaterThan", "ObjectSizeLessThan"].iter().any(|name| is_set(rule, name));
        let covers_folder = folder.starts_with(&xml::first(rule, "Prefix").unwrap_or_default());
        xml::first(rule, "Status").as_deref() == Some("Enabled") && covers_folder && !keeps_some && !is_selective
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_for_all_deleted_versions_in_the_folder_counts() {
        let expires = |status: &str, filter: &str, more: &str| {
            let expiration = format!("<NoncurrentDays>7</NoncurrentDays>{more}");
            let action = format!("<NoncurrentVersionExpiration>{expiration}</NoncurrentVersionExpiration>");
            expires_versions(
                &format!("<Rule><Filter>{filter}</Filter><Status>{status}</Status>{action}</Rule>"),
                "site/",
            )
        };
        assert!(expires("Enabled", "", ""));
        assert!(expires("Enabled", "<Prefix>site/</Prefix>", ""));
        assert!(!expires("Disabled", "", ""));
        assert!(!expires("Enabled", "<Prefix>site/volumes/</Prefix>", ""));
        assert!(!expires("Enabled", "<Tag><Key>a</Key><Value>b</Value></Tag>", ""));
        assert!(!expires("Enabled", "", "<NewerNoncurrentVersions>1</NewerNoncurrentVersions>"));

        let of_current = "<Rule><Status>Enabled</Status><Expiration><Days>7</Days></Expiration></Rule>";
        assert!(!expires_versions(of_current, ""));
    }
}
