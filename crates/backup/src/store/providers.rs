//! Sets up S3, Azure and GCS from a URL and the environment. Nothing here sends a request.
//!
//! Without credentials the library would ask the cloud's metadata address, and use whatever identity the machine has.
//! That happens only if the URL asks for it.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

use super::location::{Bucket, Environment, Provider, is_endpoint, is_name};
use super::transport::Transport;

type Opened = Result<Arc<dyn ObjectStore>, Box<dyn std::error::Error>>;

/// Variables of Azure's own tools, with the library's names for them.
const ALIASES: [(&str, &str); 2] = [
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

pub(super) fn open(bucket: &Bucket, environment: &Environment) -> Opened {
    let bundle = environment
        .get("AWS_CA_BUNDLE")
        .filter(|path| !path.is_empty() && matches!(bucket.provider, Provider::S3));
    let transport =
        Transport::new(bucket.options.cacert.clone().or_else(|| bundle.map(Into::into)))?;
    let store = match bucket.provider {
        Provider::S3 => s3(bucket, environment, transport),
        Provider::Azure => azure(bucket, environment, transport),
        Provider::Google => google(bucket, environment, transport),
    };
    Ok(Arc::new(PrefixStore::new(store?, bucket.prefix.clone())))
}

fn s3(bucket: &Bucket, environment: &Environment, transport: Transport) -> Opened {
    let mut settings = Settings::read(environment, "AWS_");
    settings.set(S3::S3Endpoint, bucket.options.endpoint.as_deref());
    settings.set(S3::Region, bucket.options.region.as_deref());
    settings.check_endpoints(&[S3::Endpoint, S3::S3Endpoint, S3::StsEndpoint])?;
    settings.check(&[S3::Region, S3::DefaultRegion], is_name, "the region is not a valid name")?;
    let is_header = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    settings.check(
        &[S3::AccessKeyId, S3::Token],
        is_header,
        "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space or an invalid character",
    )?;
    let logins: [&[S3]; 2] =
        [&[S3::AccessKeyId, S3::SecretAccessKey], &[S3::WebIdentityTokenFile, S3::RoleArn]];
    settings.check_login(bucket, &logins, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
    let builder = settings.apply(AmazonS3Builder::new(), AmazonS3Builder::with_config);
    // Not every server has it.
    let builder = builder.with_config(S3::DisableBulkDelete, "true");
    Ok(Arc::new(
        builder
            .with_bucket_name(&bucket.name)
            .with_http_connector(transport)
            .with_retry(retries())
            .build()?,
    ))
}

fn azure(bucket: &Bucket, environment: &Environment, transport: Transport) -> Opened {
    let mut settings = Settings::read(environment, "AZURE_");
    // It could select the metadata service although there is a key.
    settings.0.retain(|(key, _)| *key != Azure::CredentialType || bucket.options.asks_platform);
    settings.set(Azure::Endpoint, bucket.options.endpoint.as_deref());
    settings.check_endpoints(&[Azure::Endpoint, Azure::AuthorityHost])?;
    if !settings.get(&Azure::AccountName).is_some_and(is_name) {
        return Err("set AZURE_STORAGE_ACCOUNT_NAME to the name of the storage account".into());
    }
    let logins: [&[Azure]; 5] = [
        &[Azure::AccessKey],
        &[Azure::SasKey],
        &[Azure::Token],
        &[Azure::ClientId, Azure::AuthorityId, Azure::ClientSecret],
        &[Azure::ClientId, Azure::AuthorityId, Azure::FederatedTokenFile],
    ];
    settings.check_login(
        bucket,
        &logins,
        "AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN",
    )?;
    let builder = settings.apply(MicrosoftAzureBuilder::new(), MicrosoftAzureBuilder::with_config);
    Ok(Arc::new(
        builder
            .with_container_name(&bucket.name)
            .with_http_connector(transport)
            .with_retry(retries())
            .build()?,
    ))
}

fn google(bucket: &Bucket, environment: &Environment, transport: Transport) -> Opened {
    let mut settings = Settings::read(environment, "GOOGLE_");
    settings.set(Google::BaseUrl, bucket.options.endpoint.as_deref());
    settings.check_endpoints(&[Google::BaseUrl])?;
    let logins: [&[Google]; 3] = [
        &[Google::ApplicationCredentials],
        &[Google::ServiceAccount],
        &[Google::ServiceAccountKey],
    ];
    settings.check_login(bucket, &logins, "GOOGLE_APPLICATION_CREDENTIALS")?;
    let builder =
        settings.apply(GoogleCloudStorageBuilder::new(), GoogleCloudStorageBuilder::with_config);
    Ok(Arc::new(
        builder
            .with_bucket_name(&bucket.name)
            .with_http_connector(transport)
            .with_retry(retries())
            .build()?,
    ))
}

/// Few enough that a person soon sees the error. A member goes on trying by itself.
fn retries() -> RetryConfig {
    RetryConfig { max_retries: 5, retry_timeout: Duration::from_secs(45), ..RetryConfig::default() }
}

/// Settings of the library. Of two with the same key the later counts.
struct Settings<K>(Vec<(K, String)>);

impl<K: FromStr + PartialEq> Settings<K> {
    fn read(environment: &Environment, prefix: &str) -> Self {
        let own = environment.iter().filter(|(name, _)| name.starts_with(prefix));
        let settings = own.filter_map(|(name, value)| {
            let alias = ALIASES.iter().find(|(alias, _)| alias == name);
            let key =
                alias.map_or(name.as_str(), |(_, name)| name).to_ascii_lowercase().parse().ok()?;
            // A secret that was made from a file ends with a newline.
            let value = value.trim();
            (!value.is_empty()).then(|| (key, value.to_owned()))
        });
        Self(settings.collect())
    }

    fn set(&mut self, key: K, value: Option<&str>) {
        self.0.extend(value.map(|value| (key, value.to_owned())));
    }

    fn get(&self, key: &K) -> Option<&str> {
        self.0.iter().rfind(|(other, _)| other == key).map(|(_, value)| value.as_str())
    }

    /// The library panics on values that do not fit into a request.
    fn check(&self, keys: &[K], is_valid: fn(&str) -> bool, otherwise: &str) -> Result<(), String> {
        let are_valid = keys.iter().filter_map(|key| self.get(key)).all(is_valid);
        if are_valid { Ok(()) } else { Err(otherwise.to_owned()) }
    }

    fn check_endpoints(&self, keys: &[K]) -> Result<(), String> {
        self.check(keys, is_endpoint, "the endpoint is not a URL like https://HOST:PORT")
    }

    /// Checks that one of `logins` is complete.
    fn check_login(&self, bucket: &Bucket, logins: &[&[K]], usual: &str) -> Result<(), String> {
        let is_complete = |login: &&[K]| login.iter().all(|key| self.get(key).is_some());
        if bucket.options.asks_platform || logins.iter().any(is_complete) {
            return Ok(());
        }
        Err(format!(
            "there are no credentials; set {usual}, or add ?credentials=platform to the URL to use the identity of this machine or pod"
        ))
    }

    fn apply<B>(self, builder: B, with_config: fn(B, K, String) -> B) -> B {
        self.0.into_iter().fold(builder, |builder, (key, value)| with_config(builder, key, value))
    }
}
