//! `skiff config`: shows and changes the settings of the cluster through any server.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use http::Method;

use super::PATH;
use super::leader::Changed;
use super::listing::Row;
use skiff_admin::output::print;
use skiff_admin::table::table;
use skiff_config::change::{ConfigCommand, ConfigFlags, ShowFlags};
use skiff_config::shared::{Definition, Values};
use skiff_config::status::Output;
use skiff_object::Reason;

pub async fn run(flags: ConfigFlags) -> Result<()> {
    match flags.command.unwrap_or(ConfigCommand::Show(flags.show)) {
        ConfigCommand::Show(flags) => show(&flags).await,
        ConfigCommand::Set(flags) => change(&flags.api.kubeconfig, &flags.values()?).await,
        ConfigCommand::Reset(flags) => change(&flags.api.kubeconfig, &flags.values()?).await,
    }
}

async fn show(flags: &ShowFlags) -> Result<()> {
    let wanted = flags.name.as_deref().map(Definition::find).transpose()?;
    let mut rows = fetch(&flags.api.kubeconfig).await?;
    rows.retain(|row| wanted.is_none_or(|wanted| wanted.stored_name() == row.name));

    match (flags.output, &rows[..]) {
        (Output::Json, _) => print(serde_json::to_string_pretty(&rows)? + "\n"),
        (Output::Text, [row]) => print(format!("{}\n{}.\n", text(&rows), row.help)),
        (Output::Text, _) => print(text(&rows)),
    }
}

async fn change(kubeconfig: &Path, values: &Values) -> Result<()> {
    let answer = send(kubeconfig, Method::PATCH, serde_json::to_vec(values)?.into()).await?;
    let changed: Changed = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    for warning in changed.warnings {
        eprintln!("warning: {warning}");
    }

    // No second request follows, because the change may have moved the address through which this one came.
    let mut said = String::new();
    for (name, values) in &values.0 {
        said += &match Definition::find(name)?.show(values) {
            _ if values.is_empty() => format!("{name} has its default\n"),
            value => format!("{name} is {value}\n"),
        };
    }
    print(said)
}

async fn fetch(kubeconfig: &Path) -> Result<Vec<Row>> {
    let answer = send(kubeconfig, Method::GET, Bytes::new()).await?;
    serde_json::from_slice(&answer).context("unexpected response from the server")
}

async fn send(kubeconfig: &Path, method: Method, body: Bytes) -> Result<Bytes> {
    skiff_admin::exchange(kubeconfig, method, PATH, body).await?.map_err(|status| match status.reason {
        _ if status.code() == 404 => {
            anyhow!("the server has no settings of the cluster: upgrade it to skiff 0.6 or later")
        }
        Reason::Invalid | Reason::Conflict => anyhow!("{}; nothing was changed", status.message),
        _ => anyhow!("{}", status.message),
    })
}

fn text(rows: &[Row]) -> String {
    let columns: [(&str, fn(&Row) -> String); 4] = [
        ("NAME", |row| row.name.clone()),
        ("VALUE", |row| if row.value.is_empty() { "-".to_owned() } else { row.value.clone() }),
        ("ORIGIN", |row| row.origin.clone()),
        ("CHANGED", |row| row.changed.map(|time| time.to_string()).unwrap_or_default()),
    ];
    table(rows, &columns)
}
