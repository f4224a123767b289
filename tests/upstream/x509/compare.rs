//! Compares the verification of certificate chains with Go's. Needs Go 1.26 in `PATH`, so it runs only by name:
//!
//! `SKIFF_SEED=1 cargo test -p skiff-security --test x509`

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls_pki_types::{CertificateDer, UnixTime};
use skiff_security::tls::{ChainVerifier, Roots, verify_name};

const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/upstream/x509/chains.go");
const COUNT: usize = 10_000;

#[derive(serde::Deserialize)]
struct Sample {
    /// The oddities, each with its distance from the root.
    story: Vec<String>,
    chain: Vec<String>,
    roots: Vec<String>,
    /// Empty for a client.
    host: String,
    now_secs: u32,
    /// Empty if Go accepts the chain.
    refusal: String,
}

fn decode(encoded: &[String]) -> Vec<CertificateDer<'static>> {
    encoded.iter().map(|text| BASE64_STANDARD.decode(text).expect("Go writes base64").into()).collect()
}

fn verify(sample: &Sample) -> Result<(), Box<dyn Error>> {
    let chain = decode(&sample.chain);
    let roots = decode(&sample.roots);
    if sample.host.is_empty() {
        return Ok(ChainVerifier::new(&roots)?.accepts(&chain, sample.now_secs.into())?);
    }

    let now = UnixTime::since_unix_epoch(Duration::from_secs(sample.now_secs.into()));
    Roots::new(roots).verify_server(&chain[0], &chain[1..], now)?;
    Ok(verify_name(&chain[0], &sample.host.as_str().try_into()?)?)
}

#[test]
fn go_accepts_the_same_chains() {
    let seed = std::env::var("SKIFF_SEED").unwrap_or_else(|_| "1".into());
    let output = Command::new("go").args(["run", GENERATOR, &seed, &COUNT.to_string()]).output().expect("go in PATH");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let mut accepted = 0;
    let mut differences = Vec::new();
    for (number, sample) in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Sample>().enumerate() {
        let sample = sample.unwrap();
        let ours = verify(&sample);
        accepted += usize::from(ours.is_ok());
        if ours.is_ok() != sample.refusal.is_empty() {
            differences.push(format!("{number}: skiff {ours:?}, Go {:?}: {:?}", sample.refusal, sample.story));
        }
    }

    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    assert!((COUNT / 4..COUNT * 3 / 4).contains(&accepted), "the samples are one-sided: {accepted} are accepted");
}
