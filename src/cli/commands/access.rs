//! `skiff access`: a service account with a RoleBinding that expires, and a kubeconfig for it.
//!
//! The RoleBinding is the record of an access, because its holder may be able to change the service account.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::kubeconfig::{check_url, document, is_loopback};
use skiff_admin::output::print;
use skiff_admin::{self as admin, table};
use skiff_client::{Client, DeleteOptions};
use skiff_config::commands::{AccessCommand, AccessName, GrantFlags};
use skiff_controllers::expired_access::EXPIRES;
use skiff_object::codec::yaml::to_yaml;
use skiff_object::kind::{CLUSTER_ROLE, ROLE_BINDING, SERVICE_ACCOUNT};
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Options, Reason, Tree, TreePath, User};

/// Both objects have this label, which proves that the command has created them.
const LABEL: &str = "skiff.io/access";
const BINDING_PREFIX: &str = "skiff-access-";
/// The API issues no token for less.
const TTL_MIN: Duration = Duration::from_secs(600);

pub async fn run(command: AccessCommand) -> Result<()> {
    match command {
        AccessCommand::Grant(flags) => grant(&flags).await,
        AccessCommand::List(flag) => list(&flag.kubeconfig).await,
        AccessCommand::Revoke(access) => revoke(&access).await,
    }
}

async fn connect(kubeconfig: &Path) -> Result<Client> {
    Ok(Client::new(Arc::new(admin::connect(kubeconfig).await?), User::named(admin::USER, &[]), "skiff-access"))
}

async fn grant(flags: &GrantFlags) -> Result<()> {
    let AccessName { name, namespace, api } = &flags.access;
    let name = name.0.as_str();
    let namespace = namespace.0.as_str();
    let role = flags.role.as_str();
    ensure!(flags.ttl.0 >= TTL_MIN, "--ttl must be at least 10m");
    let cluster = cluster(&api.kubeconfig, flags.api_url.as_deref()).await?;

    let client = connect(&api.kubeconfig).await?;
    let has_role = !role.contains('/') && client.find(&CLUSTER_ROLE, "", role).await?.is_some();
    ensure!(
        has_role,
        "there is no ClusterRole {role}: choose view, edit, admin or one of `skiff kubectl get clusterroles`"
    );
    let binding_name = format!("{BINDING_PREFIX}{name}");
    if client.find(&ROLE_BINDING, namespace, &binding_name).await?.is_some() {
        bail!(
            "{name} has access to {namespace} already: end it first with `skiff access revoke {name} -n {namespace}`"
        );
    }

    // The tokens of an earlier access must not get the new role.
    ensure!(
        delete_account(&client, namespace, name).await? != Account::Foreign,
        "the namespace {namespace} has a service account {name} of its own: choose another name"
    );
    let metadata = |name: &str| json!({"namespace": namespace, "name": name, "labels": {LABEL: "true"}});
    let account = client.create(&SERVICE_ACCOUNT, json!({"metadata": metadata(name)})).await;
    let account = account.with_context(|| format!("cannot create the service account {name} in {namespace}"))?;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": flags.ttl.0.as_secs()}});
    let issued = client.post(&SERVICE_ACCOUNT, account.key(), "token", request).await.context("cannot get a token")?;

    // The server's clock decides, and the server may have shortened the lifetime.
    let expires = issued.text("status.expirationTimestamp");
    let mut binding = json!({
        "metadata": metadata(&binding_name),
        "roleRef": {"apiGroup": CLUSTER_ROLE.group, "kind": CLUSTER_ROLE.kind, "name": role},
        "subjects": [{"kind": SERVICE_ACCOUNT.kind, "namespace": namespace, "name": name}],
    });
    binding.set("metadata.annotations", json!({EXPIRES: expires}));
    let binding = client.create(&ROLE_BINDING, binding).await.context("cannot create the RoleBinding")?;

    // The account goes with the binding, and so do the tokens that its holder has made.
    let owner = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": ROLE_BINDING.kind, "name": binding_name.as_str(), "uid": binding.meta().uid()});
    let owned = json!({"metadata": {"ownerReferences": [owner]}});
    client
        .patch_quietly(&SERVICE_ACCOUNT, account.key(), "", &owned)
        .await
        .context("cannot change the service account")?;

    eprintln!("{name} has the role {role} in the namespace {namespace} until {expires}");
    let user = json!({"token": issued.text("status.token")});
    print(to_yaml(&document(&format!("{name}@{namespace}"), cluster, user, Some(namespace))))
}

/// Returns the entry `cluster` for another machine's kubeconfig.
async fn cluster(own: &Path, url: Option<&str>) -> Result<Tree> {
    let kubeconfig = admin::read_kubeconfig(own).await?;
    let server = match url {
        Some(url) => {
            check_url(url)?;
            url.to_owned()
        }
        None if is_loopback(&kubeconfig.server) => {
            let address = super::ui::advertised_address(own).await;
            format!(
                "https://{}",
                address.context("cannot learn an address of the server for other machines: give --api-url")?
            )
        }
        None => kubeconfig.server.clone(),
    };

    let mut cluster = super::kubeconfig::cluster(&server, kubeconfig.authorities.as_deref());
    if let Some(name) = kubeconfig.context.at("cluster.tls-server-name") {
        cluster.set("tls-server-name", name.clone());
    }
    Ok(cluster)
}

async fn list(kubeconfig: &Path) -> Result<()> {
    let options = Options { label_selector: LABEL.into(), ..Options::default() };
    let bindings = connect(kubeconfig).await?.list(&ROLE_BINDING, "", options).await?.items;
    let columns: [(&str, fn(&ObjectRef) -> String); 4] = [
        ("NAMESPACE", |it| it.key().namespace().to_owned()),
        ("NAME", |it| it.key().name().strip_prefix(BINDING_PREFIX).unwrap_or(it.key().name()).to_owned()),
        ("ROLE", |it| it.tree().text("roleRef.name").escape_debug().to_string()),
        ("EXPIRES", |it| it.meta().annotation(EXPIRES).unwrap_or("never").escape_debug().to_string()),
    ];
    print(table::table(&bindings, &columns))
}

async fn revoke(AccessName { name, namespace, api }: &AccessName) -> Result<()> {
    let name = name.0.as_str();
    let namespace = namespace.0.as_str();
    let client = connect(&api.kubeconfig).await?;

    // The binding goes first: the holder could create the account again.
    let binding = client.find(&ROLE_BINDING, namespace, &format!("{BINDING_PREFIX}{name}")).await?;
    let binding = binding.filter(|binding| binding.meta().label(LABEL).is_some());
    if let Some(binding) = &binding {
        client.delete(&ROLE_BINDING, binding.key(), &DeleteOptions::of_uid(binding.meta().uid())).await?;
    }
    let account = delete_account(&client, namespace, name).await?;
    ensure!(
        binding.is_some() || account == Account::Deleted,
        "{name} has no access to {namespace}: see `skiff access list`"
    );
    print(format!("{name} has no access to {namespace} any more\n"))
}

#[derive(PartialEq)]
enum Account {
    Missing,
    Deleted,
    /// It lacks the label, and stays.
    Foreign,
}

async fn delete_account(client: &Client, namespace: &str, name: &str) -> Result<Account> {
    let Some(account) = client.find(&SERVICE_ACCOUNT, namespace, name).await? else { return Ok(Account::Missing) };
    if account.meta().label(LABEL).is_none() {
        return Ok(Account::Foreign);
    }
    // The garbage collector may be faster.
    match client.delete(&SERVICE_ACCOUNT, account.key(), &DeleteOptions::of_uid(account.meta().uid())).await {
        Err(status) if status.reason != Reason::NotFound => Err(status.into()),
        _ => Ok(Account::Deleted),
    }
}
