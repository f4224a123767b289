//! A second copy of a repository's config and keys. Without these few bytes, all of its backups are lost.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{CONFIG, Error, File, Files, Folder, KEYS, READS_MAX, is_bad_block, sha256_of};

pub(super) const NAME: &str = "spare";
/// restic tries no more than this many keys.
const KEYS_MAX: usize = 20;
/// Each file that restic has encrypted has a nonce and a MAC.
const CIPHERTEXT_BYTES_MIN: usize = 32;

/// The file has the config and each key on a line in Base64, and then the SHA-256 of these lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spare {
    config: Vec<u8>,
    keys: Vec<Vec<u8>>,
}

/// The files that restic needs to open a repository, as the destination has them.
pub struct Entrance {
    /// The config is empty if its file is missing or unreadable.
    config: Vec<u8>,
    sound_keys: Vec<Vec<u8>>,
    pub damaged_keys: Vec<File>,
    /// The spare is `None` if its file is missing or damaged.
    pub spare: Option<Spare>,
}

impl Spare {
    fn parse(content: &[u8]) -> Option<Self> {
        let (lines, sha256) = std::str::from_utf8(content).ok()?.rsplit_once('\n')?;
        if sha256_of(lines.as_bytes()) != sha256 {
            return None;
        }
        let mut files = lines.lines().map(|line| STANDARD.decode(line).ok());
        Some(Self { config: files.next()??, keys: files.collect::<Option<_>>()? })
    }

    fn text(&self) -> String {
        let files = std::iter::once(&self.config).chain(&self.keys);
        let lines = Vec::from_iter(files.map(|file| STANDARD.encode(file))).join("\n");
        format!("{lines}\n{}", sha256_of(lines.as_bytes()))
    }
}

impl Entrance {
    pub fn has_key(&self) -> bool {
        !self.sound_keys.is_empty()
    }

    pub fn has_config(&self) -> bool {
        self.config.len() > CIPHERTEXT_BYTES_MIN
    }

    /// Whether nothing has changed since restic has last opened the repository.
    pub fn is_as_spared(&self) -> bool {
        let is_same = |spare: &Spare| spare.config == self.config && spare.keys == self.sound_keys;
        self.damaged_keys.is_empty() && self.spare.as_ref().is_some_and(is_same)
    }
}

impl Files<'_> {
    pub async fn entrance(&self) -> Result<Entrance, Error> {
        let mut keys = self.list(Folder::Keys).await?;
        keys.sort_by(|one, other| one.name.cmp(&other.name));

        let mut sound_keys = Vec::new();
        let mut damaged_keys = Vec::new();
        for key in keys.into_iter().take(KEYS_MAX) {
            let content = self.read_if_readable(&key.path()).await?;
            if sha256_of(&content) == key.name {
                sound_keys.push(content);
            } else if self.is_damaged(&key).await? {
                damaged_keys.push(key);
            } else {
                return Err(Error::Interrupted(std::io::Error::other("a key has changed while it was read")));
            }
        }

        let config = self.read_if_readable(CONFIG).await?;
        let spare = Spare::parse(&self.read_if_readable(NAME).await?);
        Ok(Entrance { config, sound_keys, damaged_keys, spare })
    }

    /// Whether the file `config` exists, even if it is empty or unreadable.
    pub async fn has_config_file(&self) -> Result<bool, Error> {
        Ok(self.repositories.storage.size(&self.path(CONFIG)).await?.is_some())
    }

    /// The caller has to know that restic opens the repository with this entrance.
    pub async fn save_spare(&self, entrance: &Entrance) -> Result<(), Error> {
        let spare = Spare { config: entrance.config.clone(), keys: entrance.sound_keys.clone() };
        if !entrance.has_config() || !entrance.has_key() || entrance.spare.as_ref() == Some(&spare) {
            return Ok(());
        }
        self.put(NAME, spare.text().into()).await
    }

    pub async fn restore_keys(&self, spare: &Spare) -> Result<(), Error> {
        for key in &spare.keys {
            self.put(&format!("{KEYS}/{}", sha256_of(key)), key.clone()).await?;
        }
        Ok(())
    }

    /// Replaces a config that restic does not take. Returns `false` if the spare has no other one for these keys.
    pub async fn restore_config(&self, entrance: &Entrance) -> Result<bool, Error> {
        let fits = |spare: &&Spare| spare.keys.iter().any(|key| entrance.sound_keys.contains(key));
        let Some(spare) = entrance.spare.as_ref().filter(fits).filter(|spare| spare.config != entrance.config) else {
            return Ok(false);
        };
        self.relocate(CONFIG, &self.aside_path(CONFIG, &sha256_of(&entrance.config))).await?;
        self.put(CONFIG, spare.config.clone()).await?;
        Ok(true)
    }

    /// Returns no bytes for a file that is missing, on a bad block, or too large to be what its name says.
    async fn read_if_readable(&self, relative: &str) -> Result<Vec<u8>, Error> {
        for _ in 0..READS_MAX {
            match self.repositories.storage.read_small(&self.path(relative)).await {
                Ok(content) => return Ok(content.unwrap_or_default()),
                Err(Error::TooLarge(_)) => break,
                Err(error) if is_bad_block(&error) => self.expect_an_answer().await?,
                Err(error) => return Err(error),
            }
        }
        Ok(Vec::new())
    }
}
