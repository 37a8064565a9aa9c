//! Parses the settings that say where oplogs are archived: the URL of a folder or an S3 bucket, and the S3 endpoint.

use crate::ids::{Address, InvalidValue};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// `file:///FOLDER` or `s3://BUCKET/PREFIX`. Nothing in it is secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveUrl {
    /// A folder, by its absolute path.
    Files(PathBuf),
    /// A bucket of S3-compatible storage.
    S3 {
        /// 3 to 63 lower-case letters, digits, `.` and `-`.
        bucket: String,
        /// The prefix of all keys, without a slash at either end. It may be empty, and has at most 256 bytes.
        prefix: String,
    },
}

/// What [`ArchiveUrl::parse`] accepts.
pub const ACCEPTED_ARCHIVE: &str = "file:///FOLDER, or s3://BUCKET/PREFIX with a bucket of 3 to 63 of lower-case letters, digits, \
     '.', '-' and a prefix of at most 256 of letters, digits, '.', '_', '-', '=', '/'";

/// What [`Endpoint::parse`] accepts.
pub const ACCEPTED_ENDPOINT: &str = "https://HOST or https://HOST:PORT (or http://), with nothing behind it";

const MAX_PREFIX: usize = 256;

impl ArchiveUrl {
    /// Parses a URL. A slash at its end makes no difference.
    ///
    /// # Errors
    /// Names `url` and what is accepted.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        Self::read(text)
            .ok_or_else(|| InvalidValue::new("url", crate::secret::without_password(text), ACCEPTED_ARCHIVE))
    }

    fn read(text: &str) -> Option<Self> {
        match text.strip_prefix("file://") {
            Some(path) => Self::read_folder(path),
            None => Self::read_bucket(text.strip_prefix("s3://")?),
        }
    }

    fn read_folder(path: &str) -> Option<Self> {
        if !path.starts_with('/') || path.contains(|c: char| c.is_control() || "%?#".contains(c)) {
            return None;
        }

        let is_root = path.split('/').all(str::is_empty);
        // With `..`, the path would name another folder than it seems to.
        let has_dot_segment = path.split('/').any(|segment| segment == ".." || segment == ".");
        if is_root || has_dot_segment {
            return None;
        }
        Some(Self::Files(PathBuf::from(path)))
    }

    /// Reads `BUCKET` or `BUCKET/PREFIX`.
    fn read_bucket(location: &str) -> Option<Self> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));

        // `BUCKET//` has an empty segment, which removing the last slash would hide.
        if prefix == "/" {
            return None;
        }
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix);

        if !is_bucket_name(bucket) || !is_key_prefix(prefix) {
            return None;
        }
        Some(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

fn is_bucket_name(bucket: &str) -> bool {
    let is_letter_or_digit = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    (3..=63).contains(&bucket.len())
        && bucket.chars().all(|c| is_letter_or_digit(c) || c == '.' || c == '-')
        && bucket.starts_with(is_letter_or_digit)
        && bucket.ends_with(is_letter_or_digit)
        && !bucket.contains("..")
}

fn is_key_prefix(prefix: &str) -> bool {
    let is_valid_segment = |segment: &str| {
        let has_valid_characters = segment.chars().all(|c| c.is_ascii_alphanumeric() || "._-=".contains(c));
        has_valid_characters && !segment.is_empty() && segment != "." && segment != ".."
    };
    prefix.is_empty() || (prefix.len() <= MAX_PREFIX && prefix.split('/').all(is_valid_segment))
}

impl fmt::Display for ArchiveUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(path) => write!(f, "file://{}", path.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// Where S3-compatible storage is served, if it is not Amazon's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    host: String,
}

impl Endpoint {
    /// Reads `https://HOST`, `https://HOST:PORT`, or the same with `http://`. A slash at its end makes no difference.
    ///
    /// # Errors
    /// Names `endpoint` and what is accepted.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        Self::read(text)
            .ok_or_else(|| InvalidValue::new("endpoint", crate::secret::without_password(text), ACCEPTED_ENDPOINT))
    }

    fn read(text: &str) -> Option<Self> {
        let text = text.strip_suffix('/').unwrap_or(text);
        let authority = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"))?;

        // An endpoint may omit its port. `Address` requires one, so a dummy port is added to validate the host.
        let address = Address::new(authority).or_else(|_| Address::new(format!("{authority}:1"))).ok()?;
        let (host, _) = address.as_str().rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Some(Self { text: text.to_owned(), host })
    }

    /// The endpoint as it was written, without a slash at its end.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Its host, without port and brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Whether connections to the endpoint use TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.text.starts_with("https://")
    }

    /// Whether the endpoint is on this machine, so that unencrypted traffic crosses no network.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_read_as_it_is_written_and_nothing_else_is_one() {
        let s3 = |bucket: &str, prefix: &str| Some(ArchiveUrl::S3 { bucket: bucket.into(), prefix: prefix.into() });
        for (text, read) in [
            ("file:///var/lib/archive", Some(ArchiveUrl::Files("/var/lib/archive".into()))),
            ("file:///a b/ü", Some(ArchiveUrl::Files("/a b/ü".into()))),
            ("s3://bucket", s3("bucket", "")),
            ("s3://bucket/", s3("bucket", "")),
            ("s3://my-bucket.2/a/B_c=d.e/", s3("my-bucket.2", "a/B_c=d.e")),
        ] {
            let parsed = ArchiveUrl::read(text);
            assert_eq!(parsed, read, "{text}");
            let again = parsed.map(|url| ArchiveUrl::parse(&url.to_string()));
            assert_eq!(again, read.map(Ok), "{text} as it is shown");
        }
        assert_eq!(ArchiveUrl::read("s3://bucket/").unwrap().to_string(), "s3://bucket");
        for text in [
            "",
            "file:",
            "file://",
            "file:///",
            "file://host/x",
            "file:///a/../b",
            "file:///a%20b",
            "file:///a\nb",
            "/a",
            "s3:",
            "s3://",
            "s3://ab",
            "s3://Bucket",
            "s3://-bucket",
            "s3://bucket.",
            "s3://bu..cket",
            "s3://bu_cket",
            "s3://bucket/a//b",
            "s3://bucket//",
            "s3://bucket/../x",
            "s3://bucket/a b",
            "s3://bucket/ü",
            "s3://bucket?x",
            "s3://me:secret@bucket",
            "gs://bucket",
            "https://bucket",
        ] {
            assert_eq!(ArchiveUrl::read(text), None, "{text}");
        }
        for (length, accepted) in [(256, true), (257, false)] {
            assert_eq!(ArchiveUrl::read(&format!("s3://bucket/{}", "p".repeat(length))).is_some(), accepted);
            assert_eq!(ArchiveUrl::read(&format!("s3://{}", "b".repeat(length - 193))).is_some(), accepted);
        }
    }

    #[test]
    fn a_refused_place_does_not_give_a_secret_away() {
        let refused = ArchiveUrl::parse("s3://key:secret@bucket").unwrap_err();
        assert_eq!((refused.field.as_str(), refused.value.as_str()), ("url", "s3://key:***@bucket"));
        let refused = Endpoint::parse("https://key:secret@host").unwrap_err();
        assert_eq!((refused.field.as_str(), refused.value.as_str()), ("endpoint", "https://key:***@host"));
    }

    #[test]
    fn an_endpoint_says_whether_others_can_read_along() {
        for (text, encrypted, local) in [
            ("https://s3.example", true, false),
            ("https://s3.example:9000/", true, false),
            ("http://127.0.0.1:9000", false, true),
            ("http://localhost", false, true),
            ("http://[::1]:9000", false, true),
            ("http://127.0.0.1.example:9000", false, false),
            ("http://10.0.0.1:9000", false, false),
        ] {
            let endpoint = Endpoint::read(text).unwrap_or_else(|| panic!("{text}"));
            assert_eq!((endpoint.is_encrypted(), endpoint.is_local()), (encrypted, local), "{text}");
            let shown = text.trim_end_matches('/');
            assert_eq!((endpoint.as_str(), endpoint.to_string().as_str()), (shown, shown));
        }
        for (text, host) in [("http://[::1]:9000", "::1"), ("https://s3.example", "s3.example")] {
            assert_eq!(Endpoint::read(text).unwrap().host(), host);
        }
        for text in [
            "",
            "s3.example",
            "ftp://x",
            "https://",
            "https://a/b",
            "https://a?b",
            "https://a@b",
            "https://a b",
            "https://a:0",
        ] {
            assert_eq!(Endpoint::read(text), None, "{text}");
        }
    }
}
