//! `kubectl config`.

use super::create::pair;
use crate::fields::{from_base64, to_base64};
use crate::kubeconfig::{Kubeconfig, save};
use crate::prelude::*;
use crate::print::{NO_HEADERS, columns};
use crate::{args, manifests};
use skiff_security::kubeconfig::files::{FILE_FIELDS, SECTIONS};

macro_rules! command {
    ($name:literal, $usage:literal, $about:literal, $flags:expr, $run:expr) => {
        Command { name: concat!("config ", $name), usage: $usage, about: $about, flags: &$flags, run: $run }
    };
}

pub const COMMANDS: &[Command] = &[
    command!("view", "", "Print the merged kubeconfig", [VIEW, OUTPUT], view),
    command!("current-context", "", "Print the current context", [], current_context),
    command!("use-context|use", "NAME", "Set the current context", [], use_context),
    command!("get-contexts", "[NAME...]", "List contexts", ["-o, --output=name  Only names", NO_HEADERS], get_contexts),
    command!("get-clusters", "", "List clusters", [], |cx| list(cx, "clusters")),
    command!("get-users", "", "List users", [], |cx| list(cx, "users")),
    command!("set-context", "NAME", "Add or change a context", [CONTEXT, CURRENT], |cx| set_entry(cx, "context")),
    command!("set-cluster", "NAME", "Add or change a cluster", [CLUSTER, EMBED], |cx| set_entry(cx, "cluster")),
    command!("set-credentials", "NAME", "Add or change a user", [USER, EMBED, EXEC], |cx| set_entry(cx, "user")),
    command!("rename-context", "OLD NEW", "Rename a context", [], rename_context),
    command!("delete-context", "NAME", "Remove a context", [], |cx| delete(cx, "context")),
    command!("delete-cluster", "NAME", "Remove a cluster", [], |cx| delete(cx, "cluster")),
    command!("delete-user", "NAME", "Remove a user", [], |cx| delete(cx, "user")),
    command!("set", "PROPERTY VALUE", "Set a field, such as clusters.NAME.server", [RAW_BYTES], set),
    command!("unset", "PROPERTY", "Remove a field or an entry", [], |cx| set_property(cx, cx.name()?, None)),
];

const VIEW: &str = "
    --minify  Only what the current context uses
    --merge  Merge all files; false needs --kubeconfig [default: true]
    --raw  Show keys and tokens
    --flatten  Embed the referenced files; implies --raw";
// These three tables also list the fields of the entries.
const CONTEXT: &str = "
    --cluster=NAME  Cluster
    --user=NAME  User
    -n, --namespace=NAME  Default namespace";
const CLUSTER: &str = "
    --server=URL  API server
    --certificate-authority=FILE  CA certificate
    --proxy-url=URL  HTTP proxy
    --tls-server-name=NAME  Name to expect in the server's certificate
    --insecure-skip-tls-verify  Accept any server certificate";
const USER: &str = "
    --client-certificate=FILE  Client certificate
    --client-key=FILE  Key of the client certificate
    --token=TOKEN  Bearer token
    --username=NAME  User for basic authentication
    --password=TEXT  Password for basic authentication";
const RAW_BYTES: &str = "--set-raw-bytes  Encode the value of a -data field in base64";
const CURRENT: &str = "--current  Change the current context";
const EMBED: &str = "--embed-certs  Store the content of the files instead of their paths";
const EXEC: &str = "
    --exec-command=PROGRAM  Credential plugin
    --exec-api-version=VERSION  API version of the plugin
    --exec-interactive-mode=Never|IfAvailable|Always  Whether the plugin reads standard input
    --exec-provide-cluster-info  Pass the cluster to the plugin
    --exec-arg=ARG  Argument of the plugin; repeatable
    --exec-env=NAME=VALUE  Environment variable of the plugin; repeatable";

fn fields_of(kind: &str) -> Vec<&'static str> {
    let table = match kind {
        "context" => CONTEXT,
        "cluster" => CLUSTER,
        _ => USER,
    };
    args::flags(&[table]).iter().map(|flag| flag.name).collect()
}

fn view(cx: &Context) -> Result<()> {
    ensure!(!cx.off("merge") || cx.has("kubeconfig"), "--merge=false needs --kubeconfig");
    let mut config = Kubeconfig::load(cx)?.merged(cx.on("flatten"));
    if cx.on("minify") {
        let name = or(cx.text("context"), config.text("current-context")).to_owned();
        ensure!(!name.is_empty(), "current-context must exist in order to minify");
        let context = config.find("contexts", "name", &name)["context"].clone();
        ensure!(!context.is_null(), "cannot locate context {name}");
        for (section, name) in SECTIONS.into_iter().zip([context.text("cluster"), &name, context.text("user")]) {
            config.retain(section, &|entry| entry["name"] == name);
            config.set_default(section, ());
        }
        config["current-context"] = name.into();
    }
    let is_redacted = !cx.on("raw") && !cx.on("flatten");
    for section in SECTIONS {
        for entry in config.items_mut(section) {
            for field in FILE_FIELDS {
                let data = format!("{field}-data");
                if cx.on("flatten")
                    && let Some(Tree::String(file)) = entry.unset(field)
                {
                    entry.set(&data, to_base64(&manifests::read(&file)?));
                }
                if is_redacted && entry.has(&data) {
                    entry.set(&data, "DATA+OMITTED");
                }
            }
            for field in ["user.token", "user.password"] {
                if is_redacted && entry.has(field) {
                    entry.set(field, "REDACTED");
                }
            }
        }
    }
    Printer::with_default(cx, "yaml")?.print(&config, "")
}

fn current(config: &Kubeconfig) -> Result<String> {
    Some(config.merged(false).show("current-context"))
        .filter(|name| !name.is_empty())
        .context("current-context is not set")
}

fn current_context(cx: &Context) -> Result<()> {
    current(&Kubeconfig::load(cx)?).map(|name| outln!("{name}"))
}

fn set_current(config: &mut Kubeconfig, name: &str) -> Result<()> {
    let file = config.file_for("", "");
    file.content["current-context"] = name.into();
    save(file)
}

fn use_context(cx: &Context) -> Result<()> {
    let (mut config, name) = (Kubeconfig::load(cx)?, cx.name()?);
    ensure!(
        !config.merged(false).find("contexts", "name", name).is_null(),
        "no context exists with the name: {name:?}"
    );
    set_current(&mut config, name).map(|()| outln!("Switched to context {name:?}."))
}

fn get_contexts(cx: &Context) -> Result<()> {
    ensure!(matches!(cx.text("output"), "" | "name"), "--output must be name");
    let config = Kubeconfig::load(cx)?.merged(false);
    let mut text = String::from(if cx.on("no-headers") || cx.has("output") {
        ""
    } else {
        "CURRENT\tNAME\tCLUSTER\tAUTHINFO\tNAMESPACE\n"
    });
    for entry in
        config.items("contexts").iter().filter(|entry| cx.words.is_empty() || cx.words.contains(&entry.show("name")))
    {
        let mark = if entry["name"] == config["current-context"] { "*" } else { "" };
        let cells = ["name", "context.cluster", "context.user", "context.namespace"].map(|path| entry.text(path));
        text += &if cx.has("output") { format!("{}\n", cells[0]) } else { format!("{mark}\t{}\n", cells.join("\t")) };
    }
    columns::print(&text);
    for name in &cx.words {
        ensure!(!config.find("contexts", "name", name).is_null(), "context {name} not found");
    }
    Ok(())
}

fn list(cx: &Context, section: &str) -> Result<()> {
    let config = Kubeconfig::load(cx)?.merged(false);
    outln!("NAME");
    config.items(section).iter().for_each(|entry| outln!("{}", entry.text("name")));
    Ok(())
}

/// Changes or adds an entry in the file that defines it. Returns whether it existed.
fn change_entry(
    config: &mut Kubeconfig,
    kind: &str,
    name: &str,
    change: &dyn Fn(&mut Tree) -> Result<()>,
) -> Result<bool> {
    let section = format!("{kind}s");
    let file = config.file_for(&section, name);
    let mut entry = file.content.find(&section, "name", name).clone();
    let existed = !entry.is_null();
    entry["name"] = name.into();
    let required = match kind {
        "context" => json!({"cluster": "", "user": ""}),
        "cluster" => json!({"server": ""}),
        _ => json!({}),
    };
    entry.set_default(kind, required);
    change(&mut entry)?;
    file.content.retain(&section, &|other| other["name"] != name);
    file.content.push_at(&section, entry);
    save(file).map(|()| existed)
}

fn set_entry(cx: &Context, kind: &str) -> Result<()> {
    let mut config = Kubeconfig::load(cx)?;
    ensure!(!cx.on("current") || cx.words.is_empty(), "you cannot specify both a context name and --current");
    let name = if cx.on("current") { current(&config)? } else { cx.name()?.into() };
    cx.exclusive(&["certificate-authority", "insecure-skip-tls-verify"])?;
    let existed = change_entry(&mut config, kind, &name, &|entry| apply_flags(cx, kind, &mut entry[kind]))?;
    match kind {
        "context" => outln!("Context {name:?} {}.", if existed { "modified" } else { "created" }),
        "cluster" => outln!("Cluster {name:?} set."),
        _ => outln!("User {name:?} set."),
    }
    Ok(())
}

fn apply_flags(cx: &Context, kind: &str, entry: &mut Tree) -> Result<()> {
    if cx.on("insecure-skip-tls-verify") || cx.has("certificate-authority") {
        for field in ["insecure-skip-tls-verify", "certificate-authority", "certificate-authority-data"] {
            entry.unset(field);
        }
    }
    for field in fields_of(kind) {
        let (Some(value), data) = (cx.value(field), format!("{field}-data")) else { continue };
        entry.unset(field);
        entry.unset(&data);
        match FILE_FIELDS.contains(&format!("{kind}.{field}").as_str()) {
            _ if value.is_empty() => (),
            true if cx.on("embed-certs") => entry[data] = to_base64(&manifests::read(value)?).into(),
            true => entry[field] = std::path::absolute(value)?.to_string_lossy().into(),
            false => entry[field] = typed(field, value)?,
        }
    }
    for (flag, field) in
        [("exec-command", "command"), ("exec-api-version", "apiVersion"), ("exec-interactive-mode", "interactiveMode")]
    {
        if let Some(value) = cx.value(flag) {
            entry["exec"][field] = value.into();
        }
    }
    if cx.has("exec-provide-cluster-info") {
        entry.set("exec.provideClusterInfo", cx.on("exec-provide-cluster-info"));
    }
    if cx.has("exec-arg") {
        entry.set("exec.args", cx.all("exec-arg"));
    }
    for variable in cx.all("exec-env") {
        let (name, value) = pair(variable)?;
        entry.retain("exec.env", &|other| other["name"] != name);
        entry.push_at("exec.env", json!({"name": name, "value": value}));
    }
    Ok(())
}

fn typed(field: &str, value: &str) -> Result<Tree> {
    if field.ends_with("-data") {
        return Ok(to_base64(&from_base64(value).context("the value must be base64")?).into());
    }
    Ok(if field == "insecure-skip-tls-verify" { value.parse::<bool>()?.into() } else { value.into() })
}

fn rename_context(cx: &Context) -> Result<()> {
    let [old, new] = cx.words.as_slice() else { bail!("the old and the new name are required") };
    let mut config = Kubeconfig::load(cx)?;
    let merged = config.merged(false);
    ensure!(!merged.find("contexts", "name", old).is_null(), "cannot rename the context {old:?}, it does not exist");
    ensure!(
        merged.find("contexts", "name", new).is_null(),
        "cannot rename the context {old:?}, the context {new:?} already exists"
    );
    change_entry(&mut config, "context", old, &|entry| {
        entry["name"] = new.into();
        Ok(())
    })?;
    if merged.text("current-context") == old {
        set_current(&mut config, new)?;
    }
    outln!("Context {old:?} renamed to {new:?}.");
    Ok(())
}

fn delete(cx: &Context, kind: &str) -> Result<()> {
    let name = cx.name()?;
    remove_entry(&mut Kubeconfig::load(cx)?, kind, name).map(|file| outln!("deleted {kind} {name} from {file}"))
}

/// Returns the name of the file.
fn remove_entry(config: &mut Kubeconfig, kind: &str, name: &str) -> Result<String> {
    let section = format!("{kind}s");
    let file = config.file_for(&section, name);
    ensure!(
        !file.content.find(&section, "name", name).is_null(),
        "cannot delete {kind} {name}, not in {}",
        file.path.display()
    );
    file.content.retain(&section, &|entry| entry["name"] != name);
    save(file).map(|()| file.path.display().to_string())
}

fn set(cx: &Context) -> Result<()> {
    let [property, value] = cx.words.as_slice() else { bail!("a property and a value are required") };
    let is_raw = cx.on("set-raw-bytes") && property.ends_with("-data");
    set_property(cx, property, Some(&if is_raw { to_base64(value.as_bytes()) } else { value.clone() }))
}

fn set_property(cx: &Context, property: &str, value: Option<&str>) -> Result<()> {
    let mut config = Kubeconfig::load(cx)?;
    let (section, rest) = property.split_once('.').unwrap_or_default();
    let (kind, is_entry) = (section.trim_end_matches('s'), SECTIONS.contains(&section));
    match rest.rsplit_once('.').filter(|(_, field)| fields_of(kind).contains(&field.trim_end_matches("-data"))) {
        _ if property == "current-context" => set_current(&mut config, value.unwrap_or_default())?,
        Some((name, field)) if is_entry => {
            change_entry(&mut config, kind, name, &|entry| {
                entry.remove(kind, field);
                if let Some(value) = value {
                    entry[kind][field] = typed(field, value)?;
                }
                Ok(())
            })?;
        }
        None if is_entry && value.is_none() => drop(remove_entry(&mut config, kind, rest)?),
        _ => bail!("unknown property {property:?}"),
    }
    outln!("Property {property:?} {}.", if value.is_some() { "set" } else { "unset" });
    Ok(())
}
