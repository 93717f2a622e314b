//! What a command needs once its own arguments are understood: a client and a printer.

use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use client::{Client, Error};

pub(super) use super::global::Context;
use crate::exit::{BAD_ARGUMENTS, BAD_CONNECTION, BAD_FEATURE, ERROR, Failure};
use crate::printer::Answer;
use crate::program::is_quorate;

/// How long a command waits to learn that no endpoint accepts connections.
const FIRST_FAILURE_MAX: Duration = Duration::from_secs(1);

impl Context {
    /// A client of all endpoints, without a deadline.
    pub(super) async fn client(&self) -> Result<Client, Failure> {
        connect(self.config.clone()).await
    }

    /// A client whose calls end with the command's timeout.
    pub(super) async fn hurried_client(&self) -> Result<Client, Failure> {
        Ok(self.client().await?.with_timeout(self.command_timeout))
    }

    /// A client of one endpoint, whose calls end with the command's timeout.
    pub(super) async fn client_at(&self, endpoint: &str) -> Result<Client, Failure> {
        Ok(connect(self.config_of(endpoint)).await?.with_timeout(self.command_timeout))
    }

    /// The configuration of a client of one endpoint.
    pub(super) fn config_of(&self, endpoint: &str) -> client::Config {
        client::Config { endpoints: vec![endpoint.to_owned()], ..self.config.clone() }
    }

    /// The endpoints given, or those of all members.
    pub(super) async fn endpoints(&self, of_cluster: bool) -> Result<Vec<String>, Failure> {
        if !of_cluster {
            return Ok(self.config.endpoints.clone());
        }
        let client = self.client().await.map_err(|failure| Failure { code: ERROR, ..failure })?;
        let client = client.with_timeout(self.command_timeout);
        let members = client.member_list(true).await.map_err(|error| {
            let what = "failed to fetch endpoints from etcd cluster member list";
            Failure::new(ERROR, format!("{what}: {error}"))
        })?;
        Ok(members.members.into_iter().flat_map(|member| member.client_urls).collect())
    }

    /// Shows an answer.
    pub(super) fn show(&self, answer: &(impl Answer + ?Sized)) -> Result<(), Failure> {
        let mut out = std::io::BufWriter::new(std::io::stdout().lock());
        let shown = self.printer.show(&mut out, &mut std::io::stderr().lock(), answer);
        shown.and_then(|()| out.flush()).map_err(|error| match error.kind() {
            ErrorKind::Unsupported => Failure::new(BAD_FEATURE, error),
            _ => error.into(),
        })
    }
}

/// Connects to a cluster.
pub(super) async fn connect(config: client::Config) -> Result<Client, Failure> {
    let endpoints = config.endpoints.join(", ");
    let client = Client::connect(config).await.map_err(|error| {
        let code = match error {
            Error::CertificateWithoutKey { .. } | Error::TlsFile { .. } | Error::Tls(_) => {
                BAD_ARGUMENTS
            }
            _ => BAD_CONNECTION,
        };
        Failure::new(code, error)
    })?;
    // An endpoint that does not answer may be slow: its commands have their own timeout.
    if is_quorate()
        && let Ok(Some(failure)) =
            tokio::time::timeout(FIRST_FAILURE_MAX, client.first_failure()).await
    {
        let failure = failure.split(" (os error").next().unwrap_or_default();
        let text = if failure.contains("x509: ") || failure.contains("tls: ") {
            format!("no TLS connection to {endpoints}: {failure}")
        } else {
            format!(
                "no server at {endpoints}: {failure}. 'quorate' starts one, --endpoints names others"
            )
        };
        return Err(Failure::new(BAD_CONNECTION, text));
    }
    Ok(client)
}
