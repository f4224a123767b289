//! `skiff token`: the tokens with which machines join.

mod bootstrap;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::Method;

use skiff_admin as admin;
use skiff_base::address;
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_client::{Client, DeleteOptions};
use skiff_cluster::cluster::ROTATE_TOKEN;
use skiff_cluster::join::AUTHORITIES;
use skiff_cluster::join::tokens::new_secret;
use skiff_config::flags::{AdminFlags, CreateTokenFlags, DeleteTokenFlags, RotateTokenFlags, TokenCommand};
use skiff_config::values::BootstrapToken;
use skiff_object::kind::{ENDPOINT_SLICE, SECRET};
use skiff_object::view::EndpointSlice;
use skiff_object::{Options, Reason, Timestamp, User};
use skiff_security::join::JoinToken;

/// Prints the server token from the server's directory.
pub fn print(data_dir: &Path) -> Result<()> {
    // A witness keeps no objects, and so does not learn of rotations.
    if data_dir.join("server/db/witness").exists() {
        bail!(
            "this is a witness, which does not know the cluster's present token: run `skiff token` on another server"
        );
    }

    let path = data_dir.join("server/token");
    let token = fs::read_if_exists(&path).context("cannot read the token: run this as root")?;
    let Some(token) = token else {
        bail!(
            "no token in {}: run this on a server, with its --data-dir. `skiff token create` works from anywhere",
            path.display()
        );
    };
    println!("{}", token.trim());
    Ok(())
}

pub async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create(flags) => create(flags).await,
        TokenCommand::Generate => {
            let BootstrapToken { id, secret } = bootstrap::random();
            println!("{id}.{secret}");
            Ok(())
        }
        TokenCommand::List(flags) => {
            let client = connect(&flags).await?;
            let options = Options { field_selector: format!("type={}", bootstrap::TYPE), ..Options::default() };
            let secrets = client.list(&SECRET, bootstrap::NAMESPACE, options).await?;
            let tokens: Vec<_> = secrets.items.iter().map(|secret| bootstrap::read(&secret.tree())).collect();
            match flags.output.as_str() {
                "json" => println!("{}", serde_json::to_string_pretty(&tokens)?),
                _ => print!("{}", bootstrap::table(&tokens, now())),
            }
            Ok(())
        }
        TokenCommand::Delete(flags) => delete(flags).await,
        TokenCommand::Rotate(flags) => rotate(flags).await,
    }
}

async fn connect(flags: &AdminFlags) -> Result<Client> {
    let backend = Arc::new(admin::connect(&flags.kubeconfig).await?);
    Ok(Client::new(backend, User::named(admin::USER, &[]), "skiff-token"))
}

fn now() -> Timestamp {
    Timestamp::from_nanos(SystemClock::shared().wall_nanos())
}

async fn create(flags: CreateTokenFlags) -> Result<()> {
    let client = connect(&flags.admin).await?;
    let token = flags.token.clone().unwrap_or_else(bootstrap::random);
    let made = client.create(&SECRET, bootstrap::secret(&token, &flags, now())).await;
    made.map_err(|status| match status.is(Reason::AlreadyExists) {
        true => anyhow::anyhow!("a token with the id {:?} already exists: choose another, or delete it", token.id),
        false => status.into(),
    })?;
    let authority = admin::send(&flags.admin.kubeconfig, Method::GET, AUTHORITIES, Bytes::new()).await?;
    let authority = std::str::from_utf8(&authority).context("the server's CA certificate is not PEM")?;
    let token = JoinToken::new("", &format!("{}.{}", token.id, token.secret), authority).reveal();
    if !flags.print_join_command {
        println!("{token}");
        return Ok(());
    }
    let slice = client.find(&ENDPOINT_SLICE, "default", "kubernetes").await?;
    let slice = slice.context("the kubernetes service has no EndpointSlice")?.view::<EndpointSlice>();
    let host = slice.endpoints.first().and_then(|endpoint| endpoint.addresses.first());
    let port = slice.ports.first().and_then(|port| port.port);
    let (Some(host), Some(port)) = (host, port) else {
        bail!("no server has an address that other machines reach: start it with --node-ip");
    };
    println!("skiff agent --server https://{} --token {token}", address::join_host_port(host, port));
    Ok(())
}

async fn delete(flags: DeleteTokenFlags) -> Result<()> {
    let client = connect(&flags.admin).await?;
    for token in &flags.tokens {
        let parsed = JoinToken::parse(token);
        let id = parsed.secret().split('.').next().unwrap_or_default();
        let key = SECRET.key(bootstrap::NAMESPACE, &format!("{}{id}", bootstrap::NAME_PREFIX));
        client.delete(&SECRET, &key, &DeleteOptions::default()).await.map_err(|status| match status.reason {
            Reason::NotFound => anyhow::anyhow!("there is no bootstrap token {id:?}: `skiff token list` lists them"),
            _ => status.into(),
        })?;
        println!("bootstrap token {id:?} deleted");
    }
    Ok(())
}

async fn rotate(flags: RotateTokenFlags) -> Result<()> {
    let secret = flags.new_token.map_or_else(new_secret, |token| JoinToken::parse(&token.0).secret().to_owned());
    let answer = match admin::exchange(&flags.admin.kubeconfig, Method::POST, ROTATE_TOKEN, secret.clone().into()).await
    {
        // The server refuses these before it writes anything.
        Ok(Err(status)) if matches!(status.reason, Reason::BadRequest | Reason::Unauthorized | Reason::Forbidden) => {
            bail!("{}", status.message)
        }
        answer => answer.and_then(|answer| answer.map_err(|status| anyhow::anyhow!("{}", status.message))),
    };
    let answer = answer.with_context(|| {
        format!("it is not known whether the token was replaced: repeat the command with --new-token {secret:?}")
    })?;
    println!("{}", String::from_utf8_lossy(&answer));
    eprintln!(
        "servers use the new token from now on; where --token, SKIFF_TOKEN or a configuration file names the old one, \
         replace it there. Agents that have joined stay."
    );
    eprintln!(
        "older snapshots need the old token: keep it as long as you keep them, and run \
         `skiff snapshot save` now. The next backup of each volume is a whole one, under a new key."
    );
    Ok(())
}
