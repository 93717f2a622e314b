//! Sets up S3, Azure and GCS from a URL and the environment. Nothing here sends a request.
//!
//! Without credentials the library would ask the cloud's metadata address, and use whatever identity the machine has.
//! That happens only if the URL asks for it.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3, Checksum};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

use super::bucket::Client;
use super::federation::Federation;
use super::location::{Bucket, Environment, Provider, is_endpoint, is_name};
use super::transport::Transport;

type Opened = Result<Arc<dyn ObjectStore>, Box<dyn std::error::Error>>;

/// Variables of Azure's own tools, with the library's names for them.
const ALIASES: [(&str, &str); 2] = [
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

pub(super) fn open(
    bucket: &Bucket,
    environment: &Environment,
) -> Result<Client, Box<dyn std::error::Error>> {
    let bundle = environment
        .get("AWS_CA_BUNDLE")
        .filter(|path| !path.is_empty() && matches!(bucket.provider, Provider::S3));
    let transport =
        Transport::new(bucket.options.cacert.clone().or_else(|| bundle.map(Into::into)))?;
    let below_prefix = |store: Arc<dyn ObjectStore>| -> Arc<dyn ObjectStore> {
        Arc::new(PrefixStore::new(store, bucket.prefix.clone()))
    };
    Ok(match bucket.provider {
        Provider::S3 => {
            let builder = s3(bucket, environment)?.with_http_connector(transport);
            let with_checksums =
                builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
            Client::new(
                below_prefix(Arc::new(builder.build()?)),
                Some(below_prefix(Arc::new(with_checksums))),
            )
        }
        Provider::Azure => Client::new(below_prefix(azure(bucket, environment, transport)?), None),
        Provider::Google => {
            Client::new(below_prefix(google(bucket, environment, transport)?), None)
        }
    })
}

fn s3(bucket: &Bucket, environment: &Environment) -> Result<AmazonS3Builder, String> {
    let mut settings = Settings::read(environment, "AWS_");
    settings.set(S3::S3Endpoint, bucket.options.endpoint.as_deref());
    settings.set(S3::Region, bucket.options.region.as_deref());
    settings.check_endpoints(&[
        S3::Endpoint,
        S3::S3Endpoint,
        S3::StsEndpoint,
        S3::ContainerCredentialsFullUri,
    ])?;
    set_addressing(&mut settings, bucket)?;
    settings.check(&[S3::Region, S3::DefaultRegion], is_name, "the region is not a valid name")?;
    let is_header = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    settings.check(
        &[S3::AccessKeyId, S3::Token],
        is_header,
        "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space or an invalid character",
    )?;
    // The library would prefer it to Pod Identity, and it names a metadata address.
    settings.0.retain(|(key, _)| {
        *key != S3::ContainerCredentialsRelativeUri || bucket.options.asks_platform
    });
    let logins: [&[S3]; 3] = [
        &[S3::AccessKeyId, S3::SecretAccessKey],
        &[S3::WebIdentityTokenFile, S3::RoleArn],
        &[S3::ContainerCredentialsFullUri, S3::ContainerAuthorizationTokenFile],
    ];
    settings.check_login(bucket, &logins, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
    let builder = settings.apply(AmazonS3Builder::new(), AmazonS3Builder::with_config);
    // Not every server has it.
    let builder = builder.with_config(S3::DisableBulkDelete, "true");
    Ok(builder.with_bucket_name(&bucket.name).with_retry(retries()))
}

/// For virtual-hosted requests, the library expects an endpoint that already names the bucket.
fn set_addressing(settings: &mut Settings<S3>, bucket: &Bucket) -> Result<(), String> {
    let chosen = bucket.options.is_virtual_hosted.map(|it| it.to_string());
    settings.set(S3::VirtualHostedStyleRequest, chosen.as_deref());
    let is_true =
        |text: &str| ["1", "true", "on", "yes", "y"].contains(&text.to_ascii_lowercase().as_str());
    let endpoint = settings.get(&S3::S3Endpoint).or_else(|| settings.get(&S3::Endpoint));
    let Some((scheme, server)) =
        endpoint.and_then(|url| url.trim_end_matches('/').split_once("://"))
    else {
        return Ok(());
    };
    let name = &bucket.name;
    let names_bucket =
        server.starts_with(&format!("{name}.")) || server.ends_with(&format!("/{name}"));
    if names_bucket || !settings.get(&S3::VirtualHostedStyleRequest).is_some_and(is_true) {
        return Ok(());
    }
    let host = server.split([':', '/']).next().unwrap_or_default();
    if host.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err("virtual-hosted requests need a host name as the endpoint; give one, or add addressing=path to the URL".to_owned());
    }
    let endpoint = format!("{scheme}://{name}.{server}");
    settings.set(S3::S3Endpoint, Some(&endpoint));
    Ok(())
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
    let mut builder = GoogleCloudStorageBuilder::new();
    let has_key = settings
        .get(&Google::ServiceAccount)
        .or_else(|| settings.get(&Google::ServiceAccountKey))
        .is_some();
    if let Some(path) = settings.get(&Google::ApplicationCredentials).filter(|_| !has_key)
        && let Some(federation) = Federation::read(path, transport.clone())?
    {
        builder = builder.with_credentials(Arc::new(federation));
    }
    let builder = settings.apply(builder, GoogleCloudStorageBuilder::with_config);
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
