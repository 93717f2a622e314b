//! JSON Web Tokens (RFC 7515, 7519) as tokens of users: `--auth-token jwt,sign-method=…,pub-key=…,priv-key=…,ttl=…`.
//!
//! The algorithm is that of the configuration, whatever a token's header says.

mod keys;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use machine::Author;
use quick_cache::sync::Cache;
use rpc::api::status::{Code, Status};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Number, Value};
use service::SignedTokens;
use text::go_duration::GoDuration;

use self::keys::Keys;

/// Length of the longest token that is looked at.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Valid tokens whose signatures are not verified again.
const VERIFIED_MAX: usize = 1000;

const TTL_DEFAULT: Duration = Duration::from_mins(5);

/// Why tokens cannot be signed or verified. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option with an invalid value.
    #[error("auth: invalid auth options: {0}")]
    Option(String),
    /// The algorithm is missing or unknown.
    #[error(
        "auth: invalid auth signature method {0:?}: --auth-token needs sign-method=, such as jwt,sign-method=ES256"
    )]
    Method(String),
    /// No key is given.
    #[error("auth: missing key data: --auth-token needs priv-key= or pub-key=")]
    MissingKey,
    /// The two keys do not belong together.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct WebTokens {
    algorithm: &'static str,
    keys: Keys,
    ttl: Duration,
    verified: Cache<String, Claims>,
}

#[derive(Serialize, Deserialize)]
struct Header<'a> {
    alg: &'a str,
    typ: Option<&'a str>,
}

/// What a token says. The revision and the times may be fractions, as in etcd.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: f64,
    #[serde(default, deserialize_with = "time", skip_serializing_if = "Option::is_none")]
    exp: Option<Number>,
    #[serde(default, deserialize_with = "time", skip_serializing_if = "Option::is_none")]
    nbf: Option<Number>,
}

/// Reads a time that is present. `null` is none, and must not pass for a token without an end.
fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Number>, D::Error> {
    Number::deserialize(deserializer).map(Some)
}

impl WebTokens {
    /// Parses the options after `jwt,`, and reads the keys.
    pub(crate) fn new(options: &str) -> Result<Self, Error> {
        let (mut method, mut ttl) = ("", TTL_DEFAULT);
        let (mut public, mut private) = (None, None);
        let read = |name: &str, path: &str| {
            let text = client::tls::read_file(Path::new(path));
            text.map_err(|error| Error::Option(format!("{name}={path}: {}", error.reason)))
        };
        for option in options.split(',').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match name {
                // Templates of deployments leave a key that they do not have empty.
                "pub-key" | "priv-key" if option.ends_with('=') && value.is_empty() => {}
                _ if value.is_empty() => return Err(Error::Option(format!("{option:?}"))),
                "sign-method" => method = value,
                "pub-key" => public = Some(read(name, value)?),
                "priv-key" => private = Some(read(name, value)?),
                "ttl" => {
                    let parsed = GoDuration::parse(value).ok().and_then(GoDuration::positive);
                    ttl = parsed.ok_or_else(|| Error::Option(format!("ttl={value}")))?;
                }
                _ => tracing::warn!(keys = name, "unknown JWT options"),
            }
        }
        let (algorithm, keys) = Keys::new(method, public.as_deref(), private.as_deref())?;
        Ok(Self { algorithm, keys, ttl, verified: Cache::new(VERIFIED_MAX) })
    }

    fn signed(&self, author: &Author, now: Duration) -> Option<String> {
        let header = Header { alg: self.algorithm, typ: Some("JWT") };
        #[expect(clippy::cast_precision_loss, reason = "JSON has only such numbers")]
        let revision = author.revision as f64;
        let claims = Claims {
            username: String::from_utf8_lossy(&author.username).into_owned(),
            revision,
            exp: Some((now + self.ttl).as_secs().into()),
            nbf: None,
        };
        let part = |json: serde_json::Result<Vec<u8>>| json.ok().map(|json| BASE64.encode(json));
        let header = part(serde_json::to_vec(&header))?;
        let message = format!("{header}.{}", part(serde_json::to_vec(&claims))?);
        let signature = BASE64.encode(self.keys.sign(message.as_bytes())?);
        Some(format!("{message}.{signature}"))
    }

    fn checked(&self, token: &str, now: Duration) -> Result<Author, String> {
        let claims = match self.verified.get(token) {
            Some(claims) => claims,
            None => self.claims(token)?,
        };
        let is_after = |time: &Option<Number>| {
            time.as_ref().and_then(Number::as_f64).map(|time| time <= now.as_secs_f64())
        };
        if is_after(&claims.exp) == Some(true) {
            self.verified.remove(token);
            return Err("it has expired".to_owned());
        }
        if is_after(&claims.nbf) == Some(false) {
            return Err("it is not valid yet".to_owned());
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "conversions from floats saturate"
        )]
        let revision = claims.revision as u64;
        Ok(Author { username: claims.username.into(), revision })
    }

    /// Verifies the signature, and returns what the token says.
    fn claims(&self, token: &str) -> Result<Claims, String> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("it is too long".to_owned());
        }
        let decode = |part: &str| BASE64.decode(part).map_err(|error| error.to_string());
        let (message, signature) = token.rsplit_once('.').ok_or("it has no signature")?;
        let (header, claims) = message.split_once('.').ok_or("it has no claims")?;
        let header = decode(header)?;
        let header: Value = serde_json::from_slice(&header).map_err(|error| error.to_string())?;
        if header.get("alg").and_then(Value::as_str) != Some(self.algorithm) {
            return Err(format!("it is not signed with {}", self.algorithm));
        }
        if !self.keys.verify(message.as_bytes(), &decode(signature)?) {
            return Err("its signature is wrong".to_owned());
        }
        let claims: Claims =
            serde_json::from_slice(&decode(claims)?).map_err(|error| error.to_string())?;
        self.verified.insert(token.to_owned(), claims.clone());
        Ok(claims)
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl SignedTokens for WebTokens {
    fn sign(&self, author: &Author) -> Result<String, Status> {
        self.signed(author, now()).ok_or_else(|| {
            Status::new(Code::Unknown, "auth: token signing attempted with verify-only key")
        })
    }

    fn verify(&self, token: &str) -> Result<Author, String> {
        self.checked(token, now())
    }
}
