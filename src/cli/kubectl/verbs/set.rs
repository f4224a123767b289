//! `kubectl set`.

use super::create::{pair, pairs, rbac};
use crate::prelude::*;
use crate::print::type_name;

macro_rules! command {
    ($name:literal, $usage:literal, $about:literal, [$($flags:expr),*], $run:expr) => {
        Command {
            name: concat!("set ", $name),
            usage: concat!("TYPE NAME | TYPE/NAME ", $usage),
            about: $about,
            flags: &[$($flags,)* FILES, SELECTOR, ALL, LOCAL, DRY_RUN, OUTPUT, write::RECORD, write::MANAGER],
            run: $run,
        }
    };
}

pub const COMMANDS: &[Command] = &[
    command!("image", "CONTAINER=IMAGE...", "Change container images", [], image),
    command!("env", "NAME=VALUE... NAME-...", "Change or list environment variables", [CONTAINERS, ENV], env),
    command!("resources", "", "Change requests and limits", [CONTAINERS, RESOURCES], resources),
    command!("serviceaccount|sa", "ACCOUNT", "Change the service account of pods", [], service_account),
    command!("selector", "KEY=VALUE,...", "Change the selector of a Service", [VERSION], selector),
    command!("subject", "", "Add subjects to a role binding", [rbac::SUBJECTS], subject),
];

const VERSION: &str = "--resource-version=VERSION  Change the object only at this version";
const CONTAINERS: &str = "-c, --containers=PATTERN  Containers to change, with * as a wildcard [default: *]";
const ENV: &str = "
    -e, --env=NAME=VALUE  Variable to set; - reads lines from standard input; repeatable
    --from=TYPE/NAME  Refer to the keys of a ConfigMap or Secret
    --keys=KEYS  Only these keys of --from
    --prefix=TEXT  Prefix for the names
    --overwrite  Change variables that exist [default: true]
    --list  Print the variables";
const RESOURCES: &str = "
    --limits=NAME=QUANTITY,...  Limits, such as cpu=200m,memory=512Mi
    --requests=NAME=QUANTITY,...  Requests";

/// Prints nothing for an object that does not change.
fn update(
    cx: &Context,
    words: &[String],
    operation: &'static str,
    change: &dyn Fn(&mut Tree) -> Result<()>,
) -> Result<()> {
    write::update_each(cx, &select::objects(cx, words)?, &|object| {
        let before = object.clone();
        change(object)?;
        Ok(if *object == before && !cx.has("output") { "" } else { operation })
    })
}

fn each_container(object: &mut Tree, pattern: &str, change: &dyn Fn(&mut Tree) -> Result<()>) -> Result<()> {
    let (spec, mut is_found) = (pods::spec_mut(object)?, false);
    for list in ["initContainers", "containers"] {
        for container in
            spec.items_mut(list).iter_mut().filter(|container| matches(or(pattern, "*"), container.text("name")))
        {
            is_found = true;
            change(container)?;
        }
    }
    ensure!(is_found, "unable to find container named {pattern:?}");
    Ok(())
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else { return pattern == name };
    name.strip_prefix(prefix)
        .is_some_and(|rest| (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches(pattern, rest)))
}

fn image(cx: &Context) -> Result<()> {
    let (words, changes) = select::split_changes(&cx.words);
    ensure!(!changes.is_empty(), "at least one image update is required");
    update(cx, words, "image updated", &|object| {
        changes.iter().try_for_each(|change| {
            let (name, image) = pair(change)?;
            each_container(object, name, &|container| {
                container["image"] = image.into();
                Ok(())
            })
        })
    })
}

fn env(cx: &Context) -> Result<()> {
    let (words, changes) = select::split_changes(&cx.words);
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    let mut changes: Vec<_> = cx.all("env").into_iter().chain(changes.iter().map(String::as_str)).collect();
    let input;
    if let Some(at) = changes.iter().position(|change| *change == "-") {
        ensure!(!cx.list("filename").contains(&"-"), "standard input cannot be used for multiple arguments");
        input = crate::manifests::read_text("-")?;
        let lines = input.split(['\n', '\r']).map(str::trim_start);
        changes.splice(at..=at, lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
    }
    for change in changes {
        match change.strip_suffix('-').filter(|name| !name.is_empty() && !name.contains('=')) {
            Some(name) => removed.push(name),
            None => added.push(
                pair(change)
                    .map(|(name, value)| json!({"name": cx.text("prefix").to_owned() + name, "value": value}))?,
            ),
        }
    }
    added.extend(referenced_variables(cx)?);
    let has_changes = !added.is_empty() || !removed.is_empty();
    ensure!(has_changes != cx.on("list"), "give either --list or at least one environment variable");
    if cx.on("list") {
        return select::objects(cx, words)?.iter().try_for_each(|item| list_env(cx, item));
    }
    update(cx, words, "env updated", &|object| {
        each_container(object, cx.text("containers"), &|container| {
            container.retain("env", &|variable| !removed.contains(&variable.text("name")));
            for variable in &added {
                match container.items_mut("env").iter_mut().find(|old| old["name"] == variable["name"]) {
                    Some(old) if cx.off("overwrite") && old != variable => bail!(
                        "'{}' already has a value ({}), and --overwrite is false",
                        old.text("name"),
                        old.text("value")
                    ),
                    Some(old) => *old = variable.clone(),
                    None => container.push_at("env", variable.clone()),
                }
            }
            Ok(())
        })
    })
}

fn referenced_variables(cx: &Context) -> Result<Vec<Tree>> {
    ensure!(cx.has("from") || !cx.has("keys"), "--keys needs --from");
    let Some(from) = cx.value("from") else { return Ok(Vec::new()) };
    let source = select::one(cx, "", from)?;
    let reference = match source.kind() {
        "ConfigMap" => "configMapKeyRef",
        "Secret" => "secretKeyRef",
        _ => bail!("--from must be a configmap or a secret, not a {}", type_name(&source)),
    };
    let keys = source["data"].entries().into_iter().filter(|(key, _)| !cx.has("keys") || cx.list("keys").contains(key));
    let variables = keys.map(|(key, _)| {
        let name = cx.text("prefix").to_owned() + &key.replace(['-', '.'], "_").to_uppercase();
        json!({"name": name, "valueFrom": {reference: {"name": source.name(), "key": key}}})
    });
    Ok(variables.collect())
}

fn list_env(cx: &Context, object: &Tree) -> Result<()> {
    each_container(&mut object.clone(), cx.text("containers"), &|container| {
        outln!("# {} {}, container {}", object.kind(), object.name(), container.text("name"));
        for variable in container.items("env") {
            let name = variable.text("name");
            match variable["valueFrom"].entries().pop() {
                None => outln!("{name}={}", variable.text("value")),
                Some(("fieldRef", source)) => outln!("# {name} from field path {}", source.text("fieldPath")),
                Some(("resourceFieldRef", source)) => {
                    outln!("# {name} from resource field {}", source.text("resource"))
                }
                Some((kind, source)) => outln!(
                    "# {name} from {} {}, key {}",
                    kind.trim_end_matches("KeyRef").to_lowercase(),
                    source.text("name"),
                    source.text("key")
                ),
            }
        }
        Ok(())
    })
}

fn resources(cx: &Context) -> Result<()> {
    ensure!(
        cx.has("limits") || cx.has("requests"),
        "you must specify an update to requests or limits (in the form of --requests/--limits)"
    );
    update(cx, &cx.words, "resource requirements updated", &|object| {
        each_container(object, cx.text("containers"), &|container| {
            for kind in ["limits", "requests"] {
                for entry in cx.list(kind) {
                    let (name, amount) = pair(entry)?;
                    container["resources"][kind][name] = skiff_object::Quantity::normalize(amount)?.into();
                }
            }
            Ok(())
        })
    })
}

fn service_account(cx: &Context) -> Result<()> {
    let (account, words) = cx.words.split_last().context("serviceaccount is required")?;
    write::update_each(cx, &select::objects(cx, words)?, &|object| {
        pods::spec_mut(object)?["serviceAccountName"] = account.into();
        Ok("serviceaccount updated")
    })
}

fn selector(cx: &Context) -> Result<()> {
    let (selector, words) = cx.words.split_last().context("one selector is required")?;
    write::update_each(cx, &select::objects(cx, words)?, &|object| {
        ensure!(object.kind() == "Service", "setting a selector is only supported for Services");
        object.set("spec.selector", pairs(&selector.split(',').collect::<Vec<_>>())?);
        Ok("selector updated")
    })
}

fn subject(cx: &Context) -> Result<()> {
    let subjects = rbac::subjects(cx)?;
    ensure!(!subjects.is_empty(), "you must specify at least one value of user, group or serviceaccount");
    update(cx, &cx.words, "subjects updated", &|object| {
        ensure!(
            object.kind().ends_with("RoleBinding"),
            "setting subjects is only supported for RoleBinding/ClusterRoleBinding"
        );
        for subject in &subjects {
            if !object.items("subjects").contains(subject) {
                object.push_at("subjects", subject.clone());
            }
        }
        Ok(())
    })
}
