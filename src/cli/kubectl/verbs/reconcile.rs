//! `kubectl auth reconcile`: adds the rules and subjects that roles and bindings lack.

use crate::manifests;
use crate::prelude::*;
use skiff_object::policy_rule::Rule;
use skiff_object::tree::from_tree;

pub const COMMANDS: &[Command] = &[Command {
    name: "auth reconcile",
    usage: "",
    about: "Create or extend the roles and bindings in files",
    flags: &[FLAGS, FILES, DRY_RUN, OUTPUT],
    run,
}];

const FLAGS: &str = "
    --remove-extra-permissions  Also remove rules that are not in the files
    --remove-extra-subjects  Also remove subjects that are not in the files";

const GROUP: &str = "rbac.authorization.k8s.io";
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// Lists, each with the flag that removes other elements.
const LISTS: [(&str, &str); 3] = [
    ("subjects", "remove-extra-subjects"),
    ("rules", "remove-extra-permissions"),
    ("aggregationRule.clusterRoleSelectors", "remove-extra-permissions"),
];
/// Attempts to write an object that others change at the same time.
const ATTEMPTS_MAX: usize = 3;

fn run(cx: &Context) -> Result<()> {
    let printer = Printer::new(cx)?;
    for (object, source) in manifests::load(cx)?.into_iter().filter(|(object, _)| object.group() == GROUP) {
        let version = object.text("apiVersion");
        ensure!(version.ends_with("/v1"), "only {GROUP}/v1 is supported: not {version}");
        let wanted = Item::of(cx, object, &source)?;
        let mut result = reconcile(cx, &wanted);
        for _ in 1..ATTEMPTS_MAX {
            if result.as_ref().is_err_and(|error| status_code(error) == 409) {
                result = reconcile(cx, &wanted);
            }
        }
        if let Some((object, report)) = cx.report(result) {
            printer.print(&object, "reconciled")?;
            eprint!("{report}");
        }
    }
    Ok(())
}

/// Returns the resulting object and a report of the changes.
fn reconcile(cx: &Context, wanted: &Item) -> Result<(Tree, String)> {
    let Some(live) = wanted.fetch_if_exists(cx)? else {
        return Ok((create(cx, wanted)?, "\treconciliation required create\n".into()));
    };
    let (merged, changes) = merge(cx, &live, wanted)?;
    let has_same_role = ["roleRef.kind", "roleRef.name"].iter().all(|path| live.text(path) == wanted.text(path));
    let (object, report) = if has_same_role && merged == live.object {
        return Ok((merged, String::new()));
    } else if live.annotation(AUTOUPDATE) == "false" {
        (live.object, format!("update, but object opted out ({AUTOUPDATE}: false)"))
    } else if !has_same_role {
        (recreate(cx, &live, wanted)?, "recreate".into())
    } else if cx.is_client_only() {
        (merged, format!("update{changes}"))
    } else {
        (write::send(cx, Request::new("PUT", &live.path("")).json(&merged))?, format!("update{changes}"))
    };
    Ok((object, format!("\treconciliation required {report}\n")))
}

/// Creates the namespace too, if necessary.
fn create(cx: &Context, wanted: &Item) -> Result<Tree> {
    match write::create(cx, wanted) {
        Err(error) if status_code(&error) == 404 && wanted.resource.is_namespaced => {
            write::create(cx, &Item::reference(&cx.resource("namespaces")?, "", wanted.namespace())).or(Err(error))?;
            if cx.dry_run == DryRun::None { write::create(cx, wanted) } else { Ok(wanted.object.clone()) }
        }
        other => other,
    }
}

/// The role of a binding is immutable.
fn recreate(cx: &Context, live: &Item, wanted: &Item) -> Result<Tree> {
    if cx.dry_run == DryRun::None { super::apply::recreate(cx, live, wanted) } else { Ok(wanted.object.clone()) }
}

fn merge(cx: &Context, live: &Tree, wanted: &Tree) -> Result<(Tree, String)> {
    let (mut merged, mut report) = (live.clone(), String::new());
    for map in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][map].entries() {
            if live["metadata"][map].get(key).is_none() {
                merged["metadata"][map][key] = value.clone();
            }
        }
    }
    // A controller writes the rules of an aggregated role.
    for (list, flag) in LISTS.into_iter().filter(|(list, _)| *list != "rules" || !wanted.has("aggregationRule")) {
        let missing = lacking(list, live, wanted)?;
        let extra = if cx.on(flag) { lacking(list, wanted, live)? } else { Vec::new() };
        if extra.is_empty() {
            missing.iter().for_each(|item| merged.push_at(list, item.clone()));
        } else {
            merged.set(list, wanted.items(list));
        }
        for (items, kind, action) in [(missing, "missing", "added"), (extra, "extra", "removed")] {
            if !items.is_empty() {
                report += &format!("\n\t{kind} {list} {action}:");
                report.extend(items.iter().map(|item| format!("\n\t\t{}", item.json())));
            }
        }
    }
    if !wanted.has("aggregationRule") {
        merged.unset("aggregationRule");
    }
    Ok((merged, report))
}

/// What the list of `other` grants beyond that of `object`.
fn lacking(list: &str, object: &Tree, other: &Tree) -> Result<Vec<Tree>> {
    if list == "rules" {
        let [own, others] =
            [object, other].map(|role| role.items(list).iter().map(from_tree).collect::<Result<Vec<Rule>, _>>());
        let (own, others) = (own?, others?);
        let parts = others.iter().flat_map(Rule::split).filter(|part| !own.iter().any(|rule| rule.covers(part)));
        return parts.map(|part| manifests::parse_one(&serde_json::to_string(&part)?)).collect();
    }
    // The server defaults the group of a subject.
    let id =
        |item: &Tree| ["kind", "namespace", "name", "matchLabels", "matchExpressions"].map(|field| item.show(field));
    Ok(other
        .items(list)
        .iter()
        .filter(|item| object.items(list).iter().all(|own| id(own) != id(item)))
        .cloned()
        .collect())
}
