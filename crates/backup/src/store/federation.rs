//! Google's workload identity federation (AIP-4117), which the library lacks: exchanges the token in a file, such as that
//! of a Kubernetes service account, for an access token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use object_store::CredentialProvider;
use object_store::gcp::GcpCredential;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Cause;
use super::transport::Transport;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The lifetime of a service account's token, unless more is asked for.
const LIFETIME_SECONDS_MAX: u64 = 3600;
/// How long a renewal may hold up a call while the token is valid.
const EARLY_RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two such attempts, so that a token service that is down does not delay every call.
const EARLY_RENEWAL_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Federation {
    account: ExternalAccount,
    transport: Transport,
    cached: Mutex<Option<Token>>,
}

#[derive(Clone)]
struct Token {
    credential: Arc<GcpCredential>,
    renewal: Instant,
    expiry: Instant,
}

#[derive(Deserialize)]
struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: CredentialSource,
}

#[derive(Deserialize)]
struct CredentialSource {
    file: String,
    #[serde(default)]
    format: Value,
}

impl Federation {
    /// Reads the credentials at `path`; `None` if they are not of an external account, and so for the library to check.
    pub(super) fn read(path: &str, transport: Transport) -> Result<Option<Self>, String> {
        let document: Value = serde_json::from_str(&read_text(path)?).unwrap_or_default();
        if document["type"] != "external_account" {
            return Ok(None);
        }
        let account = serde_json::from_value(document).map_err(|error| {
            format!("{path}: {error}; of external accounts, only those with a token file work: create one with `gcloud iam workload-identity-pools create-cred-config --credential-source-file`")
        })?;
        Ok(Some(Self { account, transport, cached: Mutex::default() }))
    }

    async fn renew(&self) -> Result<Arc<GcpCredential>, Cause> {
        let (account, asked) = (&self.account, Instant::now());
        // The kubelet replaces the file before its token expires.
        let mut subject = read_text(&account.credential_source.file)?;
        if let Some(field) = account.credential_source.format["subject_token_field_name"].as_str() {
            subject = token(&serde_json::from_str(&subject)?, field)?;
        }
        let form = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("audience", &account.audience),
            ("scope", SCOPE),
            ("subject_token_type", &account.subject_token_type),
            ("subject_token", &subject),
        ];
        let form = form.map(|(name, value)| {
            format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
        });
        let request = Request::post(&account.token_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let exchanged = self.send(request.body(form.join("&").into())?).await?;
        let mut bearer = token(&exchanged, "access_token")?;
        if let Some(url) = &account.service_account_impersonation_url {
            let request = Request::post(url)
                .header(CONTENT_TYPE, "application/json")
                .header(AUTHORIZATION, format!("Bearer {bearer}"));
            let body = json!({ "scope": [SCOPE] }).to_string();
            bearer = token(&self.send(request.body(body.into())?).await?, "accessToken")?;
        }
        let lifetime = exchanged["expires_in"].as_u64().unwrap_or(0).min(LIFETIME_SECONDS_MAX);
        let credential = Arc::new(GcpCredential { bearer });
        let lifetime = Duration::from_secs(lifetime);
        *self.cached.lock() = Some(Token {
            credential: Arc::clone(&credential),
            renewal: asked + lifetime / 2,
            expiry: asked + lifetime,
        });
        Ok(credential)
    }

    /// Renews the token from half of its lifetime on, and uses it until it expires if that fails.
    async fn current(&self) -> Result<Arc<GcpCredential>, Cause> {
        let now = Instant::now();
        let cached = self.cached.lock().clone().filter(|token| now < token.expiry);
        let Some(token) = cached else { return self.renew().await };
        if now < token.renewal {
            return Ok(token.credential);
        }
        *self.cached.lock() = Some(Token { renewal: now + EARLY_RENEWAL_PAUSE, ..token.clone() });
        let renewed = tokio::time::timeout(EARLY_RENEWAL_TIMEOUT, self.renew()).await;
        match renewed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Err(error) if Instant::now() < token.expiry => {
                tracing::warn!(%error, "cannot renew the federated identity; its token is still valid");
                Ok(token.credential)
            }
            renewed => renewed,
        }
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Value, Cause> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let (head, body) = self.transport.exchange(request).await?.into_parts();
        let answer: Value = serde_json::from_slice(&body.bytes().await?).unwrap_or_default();
        if head.status.is_success() {
            return Ok(answer);
        }
        let reason =
            answer["error_description"].as_str().or_else(|| answer["error"]["message"].as_str());
        Err(format!(
            "{host} refuses the federated identity: {}: {}",
            head.status,
            reason.unwrap_or_default()
        )
        .into())
    }
}

fn read_text(path: &str) -> Result<String, String> {
    let bytes = client::tls::read_file(path.as_ref())
        .map_err(|error| format!("cannot read {path}: {}", error.reason))?;
    let text = text::file::decode(&bytes).ok_or_else(|| format!("{path} is no text"))?;
    Ok(text.trim().to_owned())
}

fn token(document: &Value, field: &str) -> Result<String, String> {
    let token =
        document[field].as_str().filter(|token| token.bytes().all(|byte| byte.is_ascii_graphic()));
    token.map(str::to_owned).ok_or_else(|| format!("the federated identity has no valid {field}"))
}

#[async_trait::async_trait]
impl CredentialProvider for Federation {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        self.current().await.map_err(|source| object_store::Error::Generic { store: "GCS", source })
    }
}

impl std::fmt::Debug for Federation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Federation")
    }
}
