//! `secure KEY VALUE`: writes and reads a key over TLS, as a user with a password.
//!
//! It has the variables of `quorate ctl`: `ETCDCTL_ENDPOINTS`, `ETCDCTL_USER`, `ETCDCTL_PASSWORD`,
//! `ETCDCTL_CACERT`, and `ETCDCTL_CERT` with `ETCDCTL_KEY` if the members ask for a certificate.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::path::PathBuf;
use std::time::Duration;

use client::proto::etcdserverpb::{PutRequest, RangeRequest};
use client::{Client, Config, Credentials, Tls};

const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let (key, value) = arguments.next().zip(arguments.next()).ok_or("give a key and a value")?;
    let client = Client::open(config()?)?;
    // The client retries a failed handshake until the timeout, so only `causes` names a wrong CA.
    // When the token expires, the client logs in again by itself.
    client.log_in(TIMEOUT).await.map_err(|error| format!("{error}; {}", client.causes()))?;

    let put = PutRequest { key: key.clone().into(), value: value.into(), ..Default::default() };
    match client.with_timeout(TIMEOUT).put(put).await {
        Err(error) if error.is_permission_denied() => {
            return Err(format!("no role of this user may write {key}").into());
        }
        result => result?,
    };
    let range = RangeRequest { key: key.clone().into(), ..Default::default() };
    for kv in client.with_timeout(TIMEOUT).range(range).await?.kvs {
        println!("{key} is {} at revision {}", str::from_utf8(&kv.value)?, kv.mod_revision);
    }
    Ok(())
}

fn config() -> Result<Config, String> {
    let required = |name| std::env::var(name).map_err(|_unset| format!("set {name}"));
    let file = |name| std::env::var_os(name).map(PathBuf::from);
    let endpoints: Vec<_> = required("ETCDCTL_ENDPOINTS")?.split(',').map(str::to_owned).collect();
    // `http://` turns TLS off for its endpoint, which would expose the password.
    if !endpoints.iter().all(|endpoint| endpoint.starts_with("https://")) {
        return Err("each endpoint has to begin with https://".to_owned());
    }
    let tls = Tls {
        // Without this file, the CAs of the system count.
        cacert: file("ETCDCTL_CACERT"),
        cert: file("ETCDCTL_CERT"),
        key: file("ETCDCTL_KEY"),
        ..Tls::default()
    };
    let (user, password) = (required("ETCDCTL_USER")?, required("ETCDCTL_PASSWORD")?);
    let credentials = Credentials::Password { user, password };
    Ok(Config { tls: Some(tls), credentials: Some(credentials), ..Config::new(endpoints) })
}
