//! Builds the client for S3-compatible storage from the settings and the environment.

use super::credentials::FromFile;
use super::errors::Kind;
use super::http::Connector;
use super::{Credentials, MAX_RETRIES, Settings};
use leasehold_model::archive::Endpoint;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use std::sync::Arc;
use std::time::Duration;

/// The environment variables that provide credentials.
const CREDENTIAL_VARIABLES: &[(&str, Key)] = &[
    ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
];

/// Where the environment may name a region.
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// # Errors
/// Which setting is invalid, and how to correct it.
pub(super) fn open(bucket: &str, settings: &Settings) -> Result<(Arc<dyn ObjectStore>, Kind), String> {
    open_in(bucket, settings, &|name| {
        std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    })
}

/// As [`open`], but reads variables from `environment`.
fn open_in(
    bucket: &str,
    settings: &Settings,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<(Arc<dyn ObjectStore>, Kind), String> {
    let region = region(settings, environment)?;
    let endpoint = match &settings.endpoint {
        Some(endpoint) => endpoint.clone(),
        None => Endpoint::parse(&amazon_endpoint("s3", &region)).map_err(|error| error.to_string())?,
    };
    if !endpoint.is_encrypted() && !endpoint.is_local() && !settings.allow_http {
        return Err(format!(
            "{endpoint} is on another machine and not encrypted, so that whoever reads along has the entries: use https://, or allow http"
        ));
    }

    let attempt = settings.request_timeout / 2;
    let ca_file = settings.ca_file.as_deref();
    let connector = Connector::new(endpoint.host().to_owned(), endpoint.is_encrypted(), ca_file, attempt)?;
    let builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        // A web identity token is exchanged for credentials at this STS endpoint. `AWS_ENDPOINT_URL_STS` overrides it.
        .with_config(Key::StsEndpoint, amazon_endpoint("sts", &region))
        .with_region(region)
        .with_endpoint(endpoint.as_str())
        // Some S3-compatible servers lack bulk deletion.
        .with_disable_bulk_delete(true)
        .with_retry(retry(settings.request_timeout))
        .with_http_connector(connector);

    let (builder, from) = with_credentials(builder, settings, environment)?;
    let store = builder.build().map_err(|error| format!("the settings make no sense: {error}"))?;
    let kind = Kind::S3 { bucket: bucket.to_owned(), endpoint: endpoint.to_string(), credentials: from };
    Ok((Arc::new(store), kind))
}

fn amazon_endpoint(service: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://{service}.{region}.{domain}")
}

fn retry(within: Duration) -> RetryConfig {
    let backoff =
        BackoffConfig { init_backoff: Duration::from_millis(50), max_backoff: Duration::from_secs(1), base: 2.0 };
    RetryConfig { backoff, max_retries: MAX_RETRIES, retry_timeout: within }
}

fn region(settings: &Settings, environment: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
    let named = settings.region.clone().or_else(|| REGIONS.iter().find_map(|name| environment(name)));
    match named {
        Some(region) if region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => Ok(region),
        Some(region) => Err(format!("{region:?} is no region: letters, digits and '-' make one")),
        // Storage that is not Amazon's seldom has more than one region.
        None if settings.endpoint.is_some() => Ok("us-east-1".to_owned()),
        None => {
            Err("it has no region: set the archive's region, or AWS_REGION; or an endpoint, if it is not Amazon's"
                .into())
        }
    }
}

/// Adds the credentials to `builder`. Also returns a description of their source, for errors.
fn with_credentials(
    builder: AmazonS3Builder,
    settings: &Settings,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<(AmazonS3Builder, String), String> {
    match &settings.credentials {
        Credentials::Keys { id, secret, token } => {
            let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            let builder = match token {
                Some(token) => builder.with_token(token),
                None => builder,
            };
            Ok((builder, format!("the settings: access key {id}")))
        }
        Credentials::File(path) => {
            let file = FromFile::new(path.clone())?;
            Ok((builder.with_credentials(Arc::new(file)), path.display().to_string()))
        }
        Credentials::Environment => {
            let found: Vec<_> =
                CREDENTIAL_VARIABLES.iter().filter_map(|(name, key)| Some((name, key, environment(name)?))).collect();
            // With another endpoint than Amazon's, there is no machine role to fall back on.
            if found.is_empty() && settings.endpoint.is_some() {
                return Err("it has no credentials: set oplog.archive.credentials_file to a file with them, or \
                     AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment"
                    .into());
            }
            let from = match found.first() {
                Some((name, ..)) => format!("the environment: {name}"),
                None => "the machine's role, as the environment names none".to_owned(),
            };
            let builder = found.into_iter().fold(builder, |builder, (_, key, value)| builder.with_config(*key, value));
            Ok((builder, from))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::errors::{NoCredentials, Operation, Place};
    use super::*;
    use crate::oplog::Error;

    fn opened(settings: &Settings, environment: &[(&str, &str)]) -> Result<(String, String), String> {
        let lookup = |name: &str| {
            let found = environment.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        let (_, kind) = open_in("bucket", settings, &lookup)?;
        match kind {
            Kind::S3 { endpoint, credentials, .. } => Ok((endpoint, credentials)),
            #[cfg(feature = "files")]
            Kind::Files => panic!("no folder was opened"),
        }
    }

    fn at(endpoint: &str) -> Settings {
        Settings { endpoint: Some(Endpoint::parse(endpoint).unwrap()), ..Settings::default() }
    }

    const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret1")];

    #[test]
    fn credentials_and_region_come_from_the_settings_or_the_environment() {
        let environment = [KEYS.as_slice(), &[("AWS_DEFAULT_REGION", "eu-central-1")]].concat();
        let amazon = opened(&Settings::default(), &environment).unwrap();
        assert_eq!(amazon.0, "https://s3.eu-central-1.amazonaws.com");
        assert_eq!(amazon.1, "the environment: AWS_ACCESS_KEY_ID");
        let role = opened(&Settings { region: Some("us-west-2".into()), ..Settings::default() }, &[]).unwrap();
        assert_eq!(role.0, "https://s3.us-west-2.amazonaws.com");
        assert!(role.1.contains("machine's role"), "{role:?}");
        let keys = Credentials::Keys { id: "given".into(), secret: "secret1".into(), token: Some("secret1".into()) };
        let settings = Settings { credentials: keys, ..at("http://127.0.0.1:1") };
        assert_eq!(opened(&settings, &KEYS).unwrap().1, "the settings: access key given");
        assert!(!format!("{settings:?}").contains("secret1"), "{settings:?}");
    }

    #[test]
    fn missing_credentials_are_told_with_the_key_to_set() {
        let file = Credentials::File("/absent/keys".into());
        let none = opened(&at("https://10.0.0.1:9000"), &[]).unwrap_err();
        let absent = opened(&Settings { credentials: file, ..at("http://[::1]:1") }, &[]).unwrap_err();
        let (bucket, endpoint, credentials) = ("b".into(), "https://a".into(), "the machine's role".into());
        let place = Place { shown: "s3://b/c".into(), kind: Kind::S3 { bucket, endpoint, credentials } };
        let error = object_store::Error::Generic { store: "S3", source: NoCredentials("nobody has any".into()).into() };
        let Error::Invalid(asked) = place.failure(Operation::Put, "object", &error) else {
            panic!("waiting mends nothing")
        };
        for told in [none, absent, asked] {
            assert!(told.contains("oplog.archive.credentials_file"), "{told}");
        }
    }

    #[test]
    fn settings_that_make_no_sense_are_refused_with_what_to_do() {
        let absent = Credentials::File("/absent/keys".into());
        let region = Some("eu west".to_owned());
        for (settings, environment, part) in [
            (at("http://10.0.0.1:9000"), KEYS.as_slice(), "use https://, or allow http"),
            (at("https://10.0.0.1:9000"), &[], "no credentials: set oplog.archive.credentials_file"),
            (at("https://10.0.0.1:9000"), &KEYS[1..], "make no sense"),
            (Settings::default(), &KEYS, "no region"),
            (Settings { region, ..Settings::default() }, &KEYS, "\"eu west\" is no region"),
            (Settings { credentials: absent, ..at("http://[::1]:1") }, &KEYS, "/absent/keys"),
            (Settings { ca_file: Some("/absent/ca".into()), ..at("https://a") }, &KEYS, "/absent/ca"),
        ] {
            let told = opened(&settings, environment).unwrap_err();
            assert!(told.contains(part) && !told.contains("secret1"), "{part}: {told}");
        }
        let allowed = Settings { allow_http: true, ..at("http://10.0.0.1:9000") };
        assert_eq!(opened(&allowed, &KEYS).unwrap().0, "http://10.0.0.1:9000");
    }

    #[test]
    fn regions_in_china_have_their_own_domain() {
        let settings = Settings { region: Some("cn-north-1".into()), ..Settings::default() };
        assert_eq!(opened(&settings, &KEYS).unwrap().0, "https://s3.cn-north-1.amazonaws.com.cn");
    }
}
