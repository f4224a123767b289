//! Decrypts values that kube-apiserver encrypted at rest: `k8s:enc:PROVIDER:v1:KEY-NAME:`, a nonce, the ciphertext.

use aes::cipher::{BlockCipherDecrypt, KeyInit, KeyIvInit, StreamCipher};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use poly1305::Poly1305;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use salsa20::XSalsa20;

use skiff_object::codec::protobuf;
use skiff_object::{Tree, TreePath};
use skiff_security::same_secret;

pub const PREFIX: &str = "k8s:enc:";
const BLOCK_BYTES: usize = 16;

/// Takes the secret, the encrypted data and the key in etcd.
type Cipher = fn(&[u8], &[u8], &str) -> Option<Vec<u8>>;

const PROVIDERS: [(&str, Cipher); 3] = [("aescbc", aescbc), ("aesgcm", aesgcm), ("secretbox", secretbox)];

/// The keys of an EncryptionConfiguration.
pub struct Keys(Vec<Key>);

struct Key {
    prefix: String,
    secret: Vec<u8>,
    cipher: Cipher,
}

impl Keys {
    pub fn new(config: &Tree) -> Self {
        let mut keys = Vec::new();
        for provider in config.items("resources").iter().flat_map(|entry| entry.items("providers")) {
            for (name, cipher) in PROVIDERS {
                keys.extend(provider.items(&format!("{name}.keys")).iter().map(|key| Key {
                    prefix: format!("{PREFIX}{name}:v1:{}:", key.text("name")),
                    secret: BASE64_STANDARD.decode(key.text("secret").trim()).unwrap_or_default(),
                    cipher,
                }));
            }
        }
        Self(keys)
    }

    pub fn decrypt(&self, etcd_key: &str, value: &[u8]) -> Result<Vec<u8>, String> {
        let attempt = |key: &Key| (key.cipher)(&key.secret, value.strip_prefix(key.prefix.as_bytes())?, etcd_key);
        self.0.iter().find_map(attempt).ok_or_else(|| {
            let part = |index| String::from_utf8_lossy(value.split(|byte| *byte == b':').nth(index).unwrap_or_default());
            match &*part(2) {
                "kms" => "encrypted by a KMS plugin: rewrite them with another provider in the source cluster".to_owned(),
                provider => format!(
                    "encrypted with the {provider} key {:?}, which is missing or wrong: set --encryption-provider-config",
                    part(4)
                ),
            }
        })
    }
}

fn aescbc(secret: &[u8], data: &[u8], _: &str) -> Option<Vec<u8>> {
    let mut plain = data.get(BLOCK_BYTES..).filter(|rest| rest.len().is_multiple_of(BLOCK_BYTES))?.to_vec();
    match secret.len() {
        16 => decrypt_blocks::<aes::Aes128Dec>(secret, &mut plain),
        24 => decrypt_blocks::<aes::Aes192Dec>(secret, &mut plain),
        _ => decrypt_blocks::<aes::Aes256Dec>(secret, &mut plain),
    }?;
    plain.iter_mut().zip(data).for_each(|(byte, previous)| *byte ^= previous);
    let count = *plain.last()?;
    let padding = plain.split_off(plain.len().checked_sub(count.into())?);
    // CBC is not authenticated, and one wrong key in 256 results in valid padding.
    let is_object = plain.starts_with(protobuf::MAGIC) || plain.starts_with(b"{\"");
    (is_object && count > 0 && padding.iter().all(|byte| *byte == count)).then_some(plain)
}

fn decrypt_blocks<C: BlockCipherDecrypt + KeyInit>(secret: &[u8], data: &mut [u8]) -> Option<()> {
    let cipher = C::new_from_slice(secret).ok()?;
    cipher.decrypt_blocks(aes::cipher::Array::slice_as_chunks_mut(data).0);
    Some(())
}

fn aesgcm(secret: &[u8], data: &[u8], etcd_key: &str) -> Option<Vec<u8>> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    let key = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, sealed) = data.split_first_chunk()?;
    Some(
        key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(etcd_key), &mut sealed.to_vec())
            .ok()?
            .to_vec(),
    )
}

/// NaCl's secretbox: the key stream begins with the key of the authenticator.
fn secretbox(secret: &[u8], data: &[u8], _: &str) -> Option<Vec<u8>> {
    let (nonce, rest) = data.split_at_checked(24)?;
    let (tag, sealed) = rest.split_at_checked(16)?;
    let mut cipher = XSalsa20::new_from_slices(secret, nonce).ok()?;
    let (mut mac_key, mut plain) = ([0; 32], sealed.to_vec());
    cipher.apply_keystream(&mut mac_key);
    cipher.apply_keystream(&mut plain);
    same_secret(&Poly1305::new(&mac_key.into()).compute_unpadded(sealed), tag).then_some(plain)
}
