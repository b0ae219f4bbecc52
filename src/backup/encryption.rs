//! Optional encryption of bases and ranges. Each is a standard age file; names and manifests stay readable.

use std::path::Path;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

/// The keys of a key file. The first one encrypts, and all decrypt. Without any, backups are not encrypted.
#[derive(Default)]
pub struct Keys(Vec<Identity>);

impl Keys {
    /// Returns the text of a new key file, in the format of `age-keygen`.
    pub fn generate() -> String {
        #[expect(deprecated, reason = "the age tools of current distributions know only this type")]
        let key = Identity::generate();
        format!("# public key: {}\n{}\n", key.to_public(), key.to_string().expose_secret())
    }

    /// Reads a key file, if one is named. Errors never quote a key.
    pub fn load(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else { return Ok(Keys::default()) };
        if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
            return Err(Error::invalid(
                "--backup-key-file takes the path of a file, not the key itself",
            ));
        }
        let keys = std::fs::read(path)
            .map_err(|error| error.to_string())
            .and_then(|bytes| Keys::parse(&bytes));
        keys.map_err(|why| Error::Invalid(format!("the backup key file {}: {why}", path.display())))
    }

    fn parse(bytes: &[u8]) -> std::result::Result<Self, String> {
        let text = kvdb_rows::text::decode(bytes).ok_or(kvdb_rows::text::NOT_TEXT)?;
        let lines = text
            .split(['\n', '\r'])
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys = lines
            .map(|line| line.parse().ok())
            .collect::<Option<Vec<_>>>()
            .filter(|keys| !keys.is_empty());
        keys.map(Keys).ok_or_else(|| {
            "expected lines of the form AGE-SECRET-KEY-1…, as `kvdb backup keygen` writes them"
                .to_owned()
        })
    }

    /// The public key for which new parts are encrypted.
    pub(super) fn recipient(&self) -> Option<String> {
        self.0.first().map(|key| key.to_public().to_string())
    }

    /// Finds the key for a timeline's recipient.
    pub(super) fn find(&self, recipient: Option<&str>) -> Result<Option<&Identity>> {
        let Some(recipient) = recipient else { return Ok(None) };
        let problem = if self.0.is_empty() {
            "no key was given"
        } else {
            "the key file holds a different key"
        };
        self.0.iter().find(|key| key.to_public().to_string() == recipient).map(Some).ok_or_else(|| {
            Error::Invalid(format!(
                "the backup is encrypted, and {problem}: set --backup-key-file (KVDB_BACKUP_KEY_FILE) to the file with the \
                 secret key for {recipient}"
            ))
        })
    }

    pub(super) fn encrypt(&self, bytes: Bytes) -> Result<Bytes> {
        let Some(key) = self.0.first() else { return Ok(bytes) };
        age::encrypt(&key.to_public(), &bytes)
            .map(Bytes::from)
            .map_err(|error| Error::Internal(format!("encrypting: {error}")))
    }

    pub(super) fn decrypt(&self, recipient: Option<&str>, bytes: Bytes) -> Result<Bytes> {
        let Some(key) = self.find(recipient)? else { return Ok(bytes) };
        age::decrypt(key, &bytes).map(Bytes::from).map_err(|error| Error::corrupt("backup", error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_are_read_as_editors_save_them() {
        let file = Keys::generate();
        let windows = format!("\u{feff}{}", file.replace('\n', " \r\n"));
        let wide = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [file.trim().into(), windows.into_bytes(), wide] {
            assert!(file.contains(&Keys::parse(&bytes).unwrap().recipient().unwrap()));
        }
        for bad in ["", "# only a comment", &file[..file.len() - 2]] {
            assert!(Keys::parse(bad.as_bytes()).is_err());
        }
    }
}
