//! Reads S3 credentials from a file, and reads it again regularly so that keys can be rotated. No error shows a key.

use super::errors::NoCredentials;
use async_trait::async_trait;
use leasehold_credentials::File;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long the keys are used before the file is read again.
const FRESH: Duration = Duration::from_secs(10);

/// Keys in a file.
#[derive(Debug)]
pub(super) struct FromFile {
    path: PathBuf,
    read: Mutex<Option<(Instant, Arc<AwsCredential>)>>,
}

impl FromFile {
    /// Reads the file once, so that an unusable one is reported at the start.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn new(path: PathBuf) -> Result<Self, String> {
        load(&path)?;
        Ok(Self { path, read: Mutex::new(None) })
    }
}

/// # Errors
/// What is wrong with the file. The text never quotes its content.
fn load(path: &Path) -> Result<AwsCredential, String> {
    let file = File::new("oplog.archive.credentials_file", path);
    keys(&file.read()?.text).map_err(|why| file.error(format_args!("cannot be used: {why}")).into())
}

/// Parses the keys in `text`. Only the section `default`, and the lines before the first section, are read.
///
/// # Errors
/// Which key is missing or malformed.
fn keys(text: &str) -> Result<AwsCredential, String> {
    let mut id = None;
    let mut secret = None;
    let mut token = None;
    let mut in_default_section = true;
    for line in text.lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[') {
            in_default_section = section.trim_end_matches(']').trim() == "default";
        }
        if !in_default_section || line.starts_with(['#', ';', '[']) {
            continue;
        }
        let Some((name, value)) = line.split_once('=') else { continue };

        let value = value.trim();
        // Refuse whitespace and control characters here. Otherwise the value would be refused later as an HTTP header,
        // with an error that shows the secret.
        if value.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return Err(format!("the value of {} has spaces in it", name.trim().to_lowercase()));
        }
        let value = Some(value.to_owned()).filter(|value| !value.is_empty());
        match name.trim().to_lowercase().as_str() {
            "aws_access_key_id" => id = value,
            "aws_secret_access_key" => secret = value,
            "aws_session_token" => token = value,
            _ => {}
        }
    }

    let missing = |name: &str| format!("there is no {name} in its section [default]");
    let key_id = id.ok_or_else(|| missing("aws_access_key_id"))?;
    let secret_key = secret.ok_or_else(|| missing("aws_secret_access_key"))?;
    Ok(AwsCredential { key_id, secret_key, token })
}

#[async_trait]
impl CredentialProvider for FromFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut read = self.read.lock().await;
        if let Some((at, keys)) = read.as_ref()
            && at.elapsed() < FRESH
        {
            return Ok(Arc::clone(keys));
        }

        let path = self.path.clone();
        let keys = tokio::task::spawn_blocking(move || load(&path)).await?;
        let keys =
            keys.map_err(|why| object_store::Error::Generic { store: "S3", source: NoCredentials(why).into() })?;
        let keys = Arc::new(keys);
        *read = Some((Instant::now(), Arc::clone(&keys)));
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_aws_tools_write_them() {
        let found = |text: &str| keys(text).map(|keys| (keys.key_id, keys.secret_key, keys.token));
        let some =
            |id: &str, secret: &str, token: Option<&str>| Ok((id.into(), secret.into(), token.map(str::to_owned)));
        assert_eq!(found("aws_access_key_id=a\naws_secret_access_key=b=/+\n"), some("a", "b=/+", None));
        let sections = "# x = y\n[other]\naws_access_key_id = o\n[default]\n; aws_access_key_id = no\nAWS_ACCESS_KEY_ID = d\n\
             aws_secret_access_key = e\naws_session_token = f\nregion = x\n[last]\naws_secret_access_key = l\n";
        assert_eq!(found(sections), some("d", "e", Some("f")));
    }

    #[test]
    fn keys_that_are_of_no_use_are_refused_without_being_shown() {
        for (text, part) in [
            ("", "no aws_access_key_id"),
            ("aws_access_key_id = secret1\naws_secret_access_key =", "no aws_secret_access_key"),
            ("[other]\naws_access_key_id = secret1\naws_secret_access_key = secret1", "no aws_access_key_id"),
            ("aws_access_key_id = a\naws_secret_access_key = secret1 secret1", "aws_secret_access_key has spaces"),
        ] {
            let told = keys(text).unwrap_err();
            assert!(told.contains(part) && !told.contains("secret1"), "{told}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_that_are_changed_in_their_file_are_used_soon() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys");
        let write = |id: &str| {
            std::fs::write(&path, format!("aws_access_key_id = {id}\naws_secret_access_key = s")).unwrap();
        };
        write("old");
        let file = FromFile::new(path.clone()).unwrap();
        let now = async || file.get_credential().await.map(|keys| keys.key_id.clone());
        assert_eq!(now().await.unwrap(), "old");
        write("new");
        tokio::time::advance(FRESH).await;
        assert_eq!(now().await.unwrap(), "new");
        std::fs::remove_file(&path).unwrap();
        tokio::time::advance(FRESH).await;
        assert!(now().await.unwrap_err().to_string().contains(&path.display().to_string()));
    }
}
