//! `skiff status KIND/NAME` and `skiff status -n NAMESPACE`, which need only a kubeconfig.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::Method;

use super::ask::{Subject, in_time};
use super::{DIAGNOSIS_PATH, print, text};
use skiff_admin as admin;
use skiff_config::status::{Output, StatusFlags};
use skiff_diagnosis::Diagnosis;
use skiff_object::Reason;
use skiff_object::kind::NAMESPACE;

/// The exit code is 1 if there is a problem, or if the server cannot tell.
pub async fn run(subject: &Subject, flags: &StatusFlags) -> Result<ExitCode> {
    let listed = skiff_config::local::listed_kubeconfigs();
    let kubeconfig = subject.kubeconfig().or(listed.as_deref());
    let kubeconfig = kubeconfig.context("this machine has no kubeconfig: give --kubeconfig")?;

    let namespace =
        flags.namespace.as_ref().map(|name| name.0.clone()).or_else(|| admin::context::namespace(kubeconfig));
    let mut namespace = namespace.as_deref().unwrap_or("default");
    let mut object = flags.object.as_deref().map(kind_and_name).transpose()?;
    if let Some((_, name)) = object.take_if(|(kind, _)| skiff_diagnosis::subject_named(kind) == Some(&NAMESPACE)) {
        namespace = name;
    }
    let mut path = format!("{DIAGNOSIS_PATH}?namespace={namespace}");
    if let Some((kind, name)) = object {
        path += &format!("&kind={kind}&name={name}");
    }

    // An exec plugin may wait for the user, so it runs outside the time limit.
    admin::login(kubeconfig).await?;
    let answer = match in_time(admin::exchange(kubeconfig, Method::GET, &path, Bytes::new())).await? {
        Ok(answer) => answer,
        // For a route that it lacks, a server answers in plain text, which has no reason.
        Err(status)
            if status.code() == Reason::NotFound.code()
                && status.details.as_ref().is_none_or(|it| it.name.is_empty()) =>
        {
            bail!("the server gives no diagnosis: upgrade it, or choose a kubeconfig of a skiff cluster")
        }
        Err(status) => bail!("{}", status.message),
    };
    let mut found: Diagnosis = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    if object.is_none() {
        // The dashboard shows the nodes beside every namespace.
        found.problems.retain(|problem| problem.chain.iter().any(|link| link.kind != "Node"));
    }

    match flags.output {
        Output::Text => print(text::diagnosis(&found))?,
        Output::Json => print(serde_json::to_string_pretty(&found)? + "\n")?,
    }
    Ok(if found.problems.is_empty() && found.is_conclusive() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Both go into a URL.
fn kind_and_name(object: &str) -> Result<(&str, &str)> {
    let is_plain =
        |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it));
    let parts = object.split_once('/').filter(|(kind, name)| is_plain(kind) && is_plain(name));
    parts.context("name an object as KIND/NAME, such as deployment/web")
}
