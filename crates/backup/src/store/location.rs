//! The URL of a backup.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use http::Uri;
use object_store::path::Path;
use percent_encoding::percent_decode_str;

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

const FORMS: &str =
    "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";

/// Where a backup is. Printed without its options.
#[derive(Debug, Clone)]
pub struct Location(pub(super) Place);

#[derive(Debug, Clone)]
pub(super) enum Place {
    Directory(PathBuf),
    Bucket(Bucket),
}

#[derive(Debug, Clone)]
pub(super) struct Bucket {
    pub(super) provider: Provider,
    pub(super) name: String,
    pub(super) prefix: Path,
    pub(super) options: Options,
}

#[derive(Debug, Default, Clone)]
pub(super) struct Options {
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) cacert: Option<PathBuf>,
    /// Whether requests to S3 name the bucket in the host, and not in the path.
    pub(super) is_virtual_hosted: Option<bool>,
    /// Whether the cloud's metadata service may be asked for credentials.
    pub(super) asks_platform: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Provider {
    S3,
    Azure,
    Google,
}

impl FromStr for Location {
    type Err = String;

    // No error repeats the URL: a mistaken one may contain a secret.
    fn from_str(s: &str) -> Result<Self, String> {
        let Some((scheme, rest)) = s.trim().split_once("://") else {
            let is_path = s.starts_with(['/', '.']);
            return is_path
                .then(|| Self(Place::Directory(s.into())))
                .ok_or_else(|| format!("the backup URL has no scheme; {FORMS}"));
        };
        let provider = match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => {
                return Ok(Self(Place::Directory(decoded(rest).into())));
            }
            "file" => return Err("a directory has three slashes: file:///DIRECTORY".to_owned()),
            "s3" => Provider::S3,
            "az" => Provider::Azure,
            "gs" => Provider::Google,
            _ => {
                return Err(format!(
                    "the backup URL has an unknown scheme; {FORMS}, and ?endpoint=URL for a server of your own"
                ));
            }
        };
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_name(name) {
            return Err("the backup URL has no valid bucket; credentials belong in environment variables, and a server in ?endpoint=URL".to_owned());
        }
        let prefix = Path::from_url_path(prefix)
            .map_err(|error| format!("the backup URL has no valid prefix: {error}"))?;
        Ok(Self(Place::Bucket(Bucket {
            provider,
            name: name.to_owned(),
            prefix,
            options: options(query)?,
        })))
    }
}

fn options(query: &str) -> Result<Options, String> {
    let mut options = Options::default();
    for option in query.split('&').filter(|option| !option.is_empty()) {
        match option.split_once('=').unwrap_or((option, "")) {
            ("endpoint", value) => options.endpoint = Some(decoded(value)),
            ("region", value) => options.region = Some(decoded(value)),
            ("cacert", value) => options.cacert = Some(decoded(value).into()),
            ("addressing", style @ ("virtual" | "path")) => {
                options.is_virtual_hosted = Some(style == "virtual")
            }
            ("credentials", "platform") => options.asks_platform = true,
            (name, _) => {
                return Err(format!(
                    "the backup URL has the invalid option {name:?}; it takes endpoint=URL, region=NAME, cacert=FILE, addressing=virtual or path, and credentials=platform"
                ));
            }
        }
    }
    Ok(options)
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns whether `text` can be part of a host name or path.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Returns whether `text` is the URL of a server, without credentials.
pub(super) fn is_endpoint(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let has_valid_port =
        uri.authority().is_some_and(|it| it.port().is_some() || it.as_str() == it.host());
    matches!(uri.scheme_str(), Some("http" | "https"))
        && has_valid_port
        && uri.host() != Some("")
        && !text.contains(['@', '?', '#'])
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Directory(path) => path.display().fmt(f),
            Place::Bucket(Bucket { provider, name, prefix, .. }) => {
                let scheme = match provider {
                    Provider::S3 => "s3",
                    Provider::Azure => "az",
                    Provider::Google => "gs",
                };
                f.write_str(format!("{scheme}://{name}/{prefix}").trim_end_matches('/'))
            }
        }
    }
}
