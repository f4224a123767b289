//! `skiff secrets-encrypt`: shows and changes the encryption of stored objects.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;

use skiff_admin as admin;
use skiff_cluster::encryption::{ChangeRequest, EncryptionChange, EncryptionStatus, PATH, ServerStatus};
use skiff_config::flags::{AdminFlags, EncryptCommand};

pub async fn run(command: EncryptCommand) -> Result<()> {
    let (flags, wish) = match command {
        EncryptCommand::Status(flags) => return status(&flags).await,
        EncryptCommand::Enable(flags) => (flags, EncryptionChange::Enable),
        EncryptCommand::Disable(flags) => (flags, EncryptionChange::Disable),
        EncryptCommand::Rotate(flags) => (flags, EncryptionChange::Rotate),
        EncryptCommand::Reencrypt(flags) => (flags, EncryptionChange::Reencrypt),
    };
    let body = serde_json::to_vec(&ChangeRequest { wish })?;
    let answer = admin::send(&flags.kubeconfig, Method::POST, PATH, body.into()).await?;
    let servers: EncryptionStatus = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    let failed: Vec<&ServerStatus> = servers.servers.iter().filter(|it| !it.failure.is_empty()).collect();
    if wish == EncryptionChange::Reencrypt {
        let failures =
            Vec::from_iter(failed.iter().map(|server| format!("server {}: {}", server.name, server.failure)));
        ensure!(
            failures.is_empty(),
            "{}; keep the old keys, and run it again when that is mended",
            failures.join("; ")
        );
    }

    println!(
        "{}",
        match wish {
            EncryptionChange::Enable =>
                "encryption enabled for new writes; run `skiff secrets-encrypt reencrypt` to encrypt existing data",
            EncryptionChange::Disable =>
                "encryption disabled for new writes; run `skiff secrets-encrypt reencrypt` to decrypt existing data, and keep the keys for old snapshots",
            EncryptionChange::Rotate =>
                "created a new key; run `skiff secrets-encrypt reencrypt` to replace the old one",
            EncryptionChange::Reencrypt =>
                "rewrote all stored data with the current settings; existing snapshots are unchanged",
        }
    );
    for server in &failed {
        println!("server {} has not taken the change yet: {}", server.name, server.failure);
    }
    Ok(())
}

async fn status(flags: &AdminFlags) -> Result<()> {
    let answer = admin::send(&flags.kubeconfig, Method::GET, PATH, Bytes::new()).await?;
    let servers: EncryptionStatus = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    if flags.output == "json" {
        println!("{}", serde_json::to_string_pretty(&servers)?);
        return Ok(());
    }
    print!("{}", show(&servers));
    Ok(())
}

fn show(servers: &EncryptionStatus) -> String {
    let mut out = String::new();
    for server in &servers.servers {
        let Some(view) = &server.view else {
            out += &format!("{}: not reachable: {}\n", server.name, server.failure);
            continue;
        };
        out += &format!("{}: {}\n", server.name, if view.enabled { "Enabled" } else { "Disabled" });
        for entry in &view.resources {
            let key = if entry.key.is_empty() { "not encrypted" } else { &entry.key };
            out += &format!("  {}: {key}\n", entry.names.join(", "));
        }
        for key in &view.keys {
            out += &format!("  key {key}\n");
        }
    }
    out
}
