//! `kubectl kuberc`.

use super::create::pair;
use crate::kuberc::{ALLOWLIST, API_VERSION, Kuberc, POLICY};
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "kuberc view",
        usage: "",
        about: "Print the preferences",
        flags: &[OUTPUT],
        run: |cx| Printer::with_default(cx, "yaml")?.print(&load(cx)?.content, ""),
    },
    Command {
        name: "kuberc set",
        usage: "",
        about: "Add an alias, default flags or a plugin policy",
        flags: &[SET],
        run: set,
    },
];

const SET: &str = "
    --section=defaults|aliases|credentialplugin  What to set
    --command=COMMAND  Command that gets the defaults, or that the alias runs
    --name=NAME  Name of the alias
    --option=FLAG=VALUE  Default of a flag; repeatable
    --prependarg=ARG  Argument before those of the user; repeatable
    --appendarg=ARG  Argument after those of the user; repeatable
    --overwrite  Replace an entry that exists
    --policy=POLICY  Credential plugins that may run: AllowAll, DenyAll or Allowlist
    --allowlist-entry=command=PROGRAM  Allowed credential plugin; repeatable";

fn load(cx: &Context) -> Result<Kuberc> {
    let mut kuberc = Kuberc::load(cx)?;
    ensure!(kuberc.path.is_some(), "KUBERC is disabled via KUBERC=off environment variable, or KUBECTL_KUBERC=false");
    kuberc.content["apiVersion"] = API_VERSION.into();
    kuberc.content["kind"] = "Preference".into();
    Ok(kuberc)
}

fn set(cx: &Context) -> Result<()> {
    let mut kuberc = load(cx)?;
    match cx.required("section")? {
        "credentialplugin" => set_policy(cx, &mut kuberc.content)?,
        section => set_entry(cx, section, &mut kuberc.content)?,
    }
    kuberc.save()
}

fn set_entry(cx: &Context, section: &str, preferences: &mut Tree) -> Result<()> {
    ensure!(cx.has("command"), "--command is required when --section=aliases or --section=defaults");
    let (key, subject, exists) =
        if section == "aliases" { ("name", "alias", "exists") } else { ("command", "defaults for command", "exist") };
    let name = cx.required(key)?;
    ensure!(
        cx.on("overwrite") || preferences.find(section, key, name).is_null(),
        "{subject} {name:?} already {exists}, use --overwrite to replace"
    );
    let mut entry = json!({"command": cx.text("command")});
    entry[key] = name.into();
    for option in cx.all("option") {
        let (name, value) = pair(option)?;
        entry.push_at("options", json!({"name": name.trim_start_matches('-'), "default": value}));
    }
    for (flag, field) in [("prependarg", "prependArgs"), ("appendarg", "appendArgs")] {
        for word in cx.all(flag) {
            ensure!(section == "aliases", "--{flag} needs --section=aliases");
            entry.push_at(field, word.into());
        }
    }
    preferences.retain(section, &|other| other[key] != name);
    preferences.push_at(section, entry);
    Ok(())
}

fn set_policy(cx: &Context, preferences: &mut Tree) -> Result<()> {
    const WHEN: &str = "when --section=credentialplugin";
    match (cx.text("policy"), cx.has("allowlist-entry")) {
        ("Allowlist", true) | ("AllowAll" | "DenyAll", false) => preferences[POLICY] = cx.text("policy").into(),
        ("", _) => bail!("--policy is required {WHEN}"),
        ("Allowlist", false) => bail!("--allowlist-entry is required {WHEN} and --policy=Allowlist"),
        (_, true) => bail!("--allowlist-entry may only be used {WHEN} and --policy=Allowlist"),
        (other, _) => bail!(r#"--policy must be  "AllowAll", "DenyAll", or "Allowlist", got: {other}"#),
    }
    preferences.unset(ALLOWLIST);
    for entry in cx.list("allowlist-entry") {
        match entry.split_once('=') {
            Some(("command", "")) => bail!("empty value in allowlist entry for field \"command\""),
            Some(("command", program)) => preferences.push_at(ALLOWLIST, json!({"command": program})),
            Some(("name", _)) => bail!("allowlist entry field \"name\" is deprecated, use \"command\" instead"),
            Some((field, _)) => bail!("unrecognized allowlist entry field: {field:?}"),
            None => bail!("improperly formatted allowlist entry: {entry:?}"),
        }
    }
    Ok(())
}
