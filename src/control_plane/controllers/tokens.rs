//! Populates Secrets of type `kubernetes.io/service-account-token`.
//!
//! Such a Secret is deleted if its ServiceAccount is missing or has a different UID. Its token is replaced once the key
//! that signed it is retired.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{SECRET, SERVICE_ACCOUNT};
use skiff_object::tree::json;
use skiff_object::view::{Secret, ServiceAccount};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "system:kube-controller-manager",
    component: "serviceaccount-token",
    kind: Some(&SECRET),
    woken_by: &[Wake::By(&SERVICE_ACCOUNT, secrets_of_account), Wake::By(&SECRET, if_revoked)],
    reconcile,
};

pub(crate) const TYPE: &str = "kubernetes.io/service-account-token";
pub(crate) const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
pub(crate) const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Keys `REVOKED/NAMESPACE/ACCOUNT:SECRET` stand for the tokens that were seen to be deleted.
const REVOKED: &str = "revoked-tokens";

/// Maps a created or deleted ServiceAccount to the Secrets that reference it.
fn secrets_of_account(snap: &Snapshot, change: &Change) -> Vec<Key> {
    if change.before.is_some() && change.after.is_some() {
        return Vec::new();
    }
    let Some(account) = change.latest() else { return Vec::new() };
    let secrets = snap.list::<Secret>(account.key().namespace()).into_iter();
    let named = secrets.filter(|secret| is_token(secret) && names(secret, account.key().name()));
    named.map(|secret| secret.key().clone()).collect()
}

fn if_revoked(_: &Snapshot, change: &Change) -> Vec<Key> {
    let deleted = change.before.as_ref().filter(|_| change.after.is_none()).and_then(ObjectView::<Secret>::new);
    let key = deleted.and_then(|secret| {
        let account = secret.meta().annotation(ACCOUNT_NAME).filter(|_| is_token(&secret))?;
        Some(Key::of(REVOKED, secret.namespace(), &format!("{account}:{}", secret.name())))
    });
    key.into_iter().collect()
}

fn is_token(secret: &Secret) -> bool {
    secret.kind == TYPE
}

fn names(secret: &ObjectView<Secret>, account: &str) -> bool {
    secret.meta().annotation(ACCOUNT_NAME) == Some(account)
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    if key.resource() == REVOKED {
        return unlist(snap, key, plan);
    }
    let Some(secret) = snap.get::<Secret>(key).filter(|secret| is_token(secret) && !secret.is_deleting()) else {
        return;
    };
    let Some(name) = secret.meta().annotation(ACCOUNT_NAME).map(str::to_owned) else { return };
    let uid = secret.meta().annotation(ACCOUNT_UID).filter(|uid| !uid.is_empty());
    let account = snap.find::<ServiceAccount>(secret.namespace(), &name);
    match account.filter(|account| uid.is_none_or(|uid| uid == account.uid())) {
        Some(account) => fill(&secret, &account, plan),
        None => {
            // The cache may see the Secret before its account, so confirm with the API server that the account is gone.
            let account = SERVICE_ACCOUNT.key(secret.namespace(), &name);
            let uid = uid.unwrap_or_default().to_owned();
            plan.steps.push(Step::EndIfAny(vec![(SERVICE_ACCOUNT.clone(), account, uid)]));
            plan.delete(&secret, None);
        }
    }
}

/// Removes a deleted token from its account's `secrets`. A later Secret of that name would count as auto-generated.
fn unlist(snap: &Snapshot, revoked: &Key, plan: &mut Plan) {
    let Some((account, secret)) = revoked.name().split_once(':') else { return };
    let Some(account) = snap.find::<ServiceAccount>(revoked.namespace(), account) else { return };
    if snap.object(&SECRET.key(revoked.namespace(), secret)).is_some() {
        return;
    }
    plan.update(&account, |object| {
        if let Some(listed) = object.at_mut("secrets").and_then(Tree::as_array_mut) {
            listed.retain(|reference| reference.text("name") != secret);
        }
    });
}

fn fill(secret: &ObjectView<Secret>, account: &ObjectView<ServiceAccount>, plan: &mut Plan) {
    let settings = plan.settings().clone();
    let Some(signer) = settings.signer else { return };
    let namespace = BASE64.encode(secret.namespace());
    let root_ca = (!settings.root_ca.is_empty()).then(|| BASE64.encode(&settings.root_ca));
    plan.update(secret, |object| {
        object.set_default("data", json!({}));
        let data = &mut object["data"];
        let is_retired = |token: Vec<u8>| signer.is_retired_token(&String::from_utf8_lossy(&token), account.uid());
        if (data.text("token").is_empty() || BASE64.decode(data.text("token")).is_ok_and(is_retired))
            && let Ok(token) = signer.account_token(secret.key(), account.name(), account.uid())
        {
            data["token"] = BASE64.encode(token).into();
        }
        data["namespace"] = namespace.into();
        if let Some(root_ca) = root_ca {
            data["ca.crt"] = Tree::from(root_ca);
        }
        object["metadata"]["annotations"][ACCOUNT_UID] = account.uid().into();
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check, plan_of, situation, snapshot};
    use expect_test::expect;

    const SECRET: &str =
        "secret s type=kubernetes.io/service-account-token annotations=kubernetes.io/service-account.name:builder";

    #[test]
    fn a_secret_gets_the_token_of_its_account() {
        check(
            &CONTROLLER,
            &format!("{SECRET}\n sa builder"),
            expect![[r#"
                update secret/s data.ca.crt=UEVN data.namespace=ZGVmYXVsdA== data.token=YnVpbGRlciBzYS1idWlsZGVyIHM= metadata.annotations.kubernetes.io/service-account.uid=sa-builder
            "#]],
        );
    }

    #[test]
    fn a_secret_is_deleted_with_its_account() {
        check(
            &CONTROLLER,
            SECRET,
            expect![[r#"
                abort if exists: serviceaccount/builder
                delete secret/s
            "#]],
        );
        check(&CONTROLLER, "secret s type=Opaque", expect![[""]]);
    }

    #[test]
    fn an_empty_uid_matches_any_account() {
        let situation = format!("{SECRET},{ACCOUNT_UID}:\n sa builder");
        assert!(plan_of(&CONTROLLER, &Key::of("secrets", "default", "s"), &situation).contains("token="));
    }

    #[test]
    fn a_deleted_token_leaves_the_list_of_its_account() {
        let snap = snapshot(r#"sa builder secrets=[{"name":"s"},{"name":"other"}]"#);
        let revoked = |secret: &str| if_revoked(&snap, &Change { before: situation(secret).pop(), after: None });
        assert!(revoked("secret s type=Opaque").is_empty());

        let mut plan = Plan::default();
        reconcile(&snap, &revoked(SECRET)[0], &mut plan);
        let Some(Step::Update { object, .. }) = plan.steps.pop() else { panic!("no update") };
        assert_eq!(object.items("secrets"), [json!({"name": "other"})]);
    }
}
