//! `skiff certificate`: lists the certificates of this machine, and asks a server to rotate certificates or CAs.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use serde::Serialize;

use skiff_admin as admin;
use skiff_admin::table::table;
use skiff_base::clock::SystemClock;
use skiff_cluster::certificate::list::{self, Row};
use skiff_cluster::certificate::serve::{self, RotateCaRequest};
use skiff_config::certificate::CertificateCommand;
use skiff_config::flags::AdminFlags;
use skiff_object::Timestamp;
use skiff_security::pki::{AUTHORITIES, SERVICE_KEY, SharedFiles};
use skiff_security::{read_pem, rotation};

const RESTART: &str = "Restart the servers one at a time, then the agents. Containers keep running. Save a snapshot \
                       afterwards: older ones contain the old CAs.";
const FINISH: &str = "Then distribute the new kubeconfig, which `skiff kubeconfig` prints on a server, and restart the pods that use the API. Old CAs with other keys, and the old \
                      tokens of service accounts, are trusted until `skiff certificate rotate-ca --finish`.";

const COLUMNS: &[(&str, fn(&Row) -> String)] = &[
    ("NAME", |row| row.name.clone()),
    ("SUBJECT", |row| row.subject.clone()),
    ("ISSUER", |row| row.issuer.clone()),
    ("EXPIRES", |row| row.expires.clone()),
    ("STATUS", |row| format!("{:?}", row.status)),
];

pub async fn run(command: CertificateCommand) -> Result<()> {
    match command {
        CertificateCommand::List(flags) => print_list(&flags.dir.data_dir, flags.output == "json"),
        CertificateCommand::Rotate(flags) => send(&flags.admin, serve::ROTATE, &flags.names, "rotated").await,
        CertificateCommand::LocalCa(flags) => print_local_ca(&flags.kubeconfig).await,
        CertificateCommand::RotateCa(flags) => {
            let request = match &flags.path {
                Some(dir) => RotateCaRequest::Begin(read_authorities(dir)?),
                None if flags.finish => RotateCaRequest::Finish,
                None => RotateCaRequest::Begin(SharedFiles::new()),
            };
            send(&flags.admin, serve::ROTATE_CA, &request, "saved the CAs on").await?;
            eprintln!("{RESTART}");
            if !flags.finish {
                eprintln!("{FINISH}");
            }
            Ok(())
        }
    }
}

fn print_list(data_dir: &Path, as_json: bool) -> Result<()> {
    let rows = list::read(data_dir, Timestamp::from_nanos(SystemClock::shared().wall_nanos()))?;
    ensure!(
        !rows.is_empty(),
        "no certificates in {}: run this on a server or an agent, with its --data-dir",
        data_dir.display()
    );
    match as_json {
        true => println!("{}", serde_json::to_string_pretty(&rows)?),
        false => print!("{}", table(&rows, COLUMNS)),
    }
    if rotation::staged(&data_dir.join("server/tls"))?.is_some() {
        eprintln!("The CAs change at the next start of this server.");
    }
    Ok(())
}

async fn print_local_ca(kubeconfig: &Path) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}/secrets/{}", skiff_acme::NAMESPACE, skiff_acme::LOCAL_CA);
    let secret = match admin::exchange(kubeconfig, Method::GET, &path, Default::default()).await? {
        Ok(secret) => secret,
        Err(status) if status.code() == 404 => {
            bail!("there is no local CA: set --local-ca-domains with `skiff config set`")
        }
        Err(status) => bail!("{}", status.message),
    };
    let pem = skiff_acme::certificate_pem(&secret).context("the Secret of the local CA has no certificate")?;
    print!("{pem}");
    Ok(())
}

/// Sends a request whose response is a list of names, and prints them.
async fn send(flags: &AdminFlags, path: &str, request: &impl Serialize, action: &str) -> Result<()> {
    let response = admin::send(&flags.kubeconfig, Method::POST, path, serde_json::to_vec(request)?.into()).await?;
    let names: Vec<String> = serde_json::from_slice(&response)?;
    match flags.output.as_str() {
        "json" => println!("{}", serde_json::to_string_pretty(&names)?),
        _ => names.iter().for_each(|name| println!("{action} {name}")),
    }
    Ok(())
}

fn read_authorities(dir: &Path) -> Result<SharedFiles> {
    let mut files = SharedFiles::new();
    for name in AUTHORITIES.iter().flat_map(|name| [format!("{name}.crt"), format!("{name}.key")]) {
        files.extend(read_pem(&dir.join(&name))?.map(|pem| (name, pem)));
    }
    ensure!(!files.is_empty(), "--path {} has no .crt and .key files of {}", dir.display(), AUTHORITIES.join(", "));

    files.extend(read_pem(&dir.join(SERVICE_KEY))?.map(|pem| (SERVICE_KEY.to_owned(), pem)));
    Ok(files)
}
