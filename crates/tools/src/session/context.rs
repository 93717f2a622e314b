//! What a command needs once its own arguments are understood: a client and a printer.

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use client::{Binding, Client, Code, Error};

pub use super::global::Context;
use crate::exit::{BAD_ARGUMENTS, BAD_CONNECTION, BAD_FEATURE, ERROR, Failure};
use crate::printer::Answer;
use crate::program::is_quorate;

/// How long a command waits at most to learn that no endpoint accepts connections.
const FIRST_FAILURE_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A client whose endpoints have not all refused a connection.
struct Reached {
    client: Client,
    /// What the wait for a refusal has left of the command's timeout.
    time_left: Duration,
}

impl Context {
    /// For a command that asks each endpoint by itself. The given ones may be of several clusters.
    pub fn for_each_endpoint(self, of_cluster: bool) -> Self {
        Self { binding: self.binding.filter(|_| of_cluster), ..self }
    }

    /// A client of all endpoints, without a deadline.
    pub async fn client(&self) -> Result<Client, Failure> {
        Ok(self.log_in(&self.config, self.binding.as_ref()).await?.client)
    }

    /// A client whose calls end with the command's timeout.
    pub async fn hurried_client(&self) -> Result<Client, Failure> {
        let Reached { client, time_left } =
            self.log_in(&self.config, self.binding.as_ref()).await?;
        Ok(client.with_timeout(time_left))
    }

    /// A client whose calls end with the timeout only if the user has given one. Scripts for etcdctl rely on such commands
    /// waiting until a cluster has formed.
    pub async fn waiting_client(&self) -> Result<Client, Failure> {
        if self.is_timeout_given { self.hurried_client().await } else { self.client().await }
    }

    pub fn with_given_timeout(&self, client: Client) -> Client {
        if self.is_timeout_given { client.with_timeout(self.command_timeout) } else { client }
    }

    /// Connects to another cluster and logs in.
    pub async fn connect(&self, config: client::Config) -> Result<Client, Failure> {
        Ok(self.log_in(&config, Some(&Binding::default())).await?.client)
    }

    async fn log_in(
        &self,
        config: &client::Config,
        binding: Option<&Binding>,
    ) -> Result<Reached, Failure> {
        let mut reached = self.reach(config).await?;
        reached.client = reached.client.with_binding(binding.cloned());
        let client = &reached.client;
        // The other members may have to elect a leader first.
        let timeout = match client.dial_timeout() {
            timeout if timeout.is_zero() || client.endpoints().len() == 1 => timeout,
            timeout => timeout.max(self.command_timeout),
        };
        client.log_in(timeout).await.map_err(|error| Failure::new(BAD_CONNECTION, error))?;
        Ok(reached)
    }

    /// Fails at once if no server listens, unless the user has raised the dial timeout: then a
    /// script can use members that it has only just started.
    async fn reach(&self, config: &client::Config) -> Result<Reached, Failure> {
        let waits = config.dial_timeout > client::Config::new(Vec::new()).dial_timeout;
        let started = Instant::now();
        loop {
            let opened = Instant::now();
            let client = Client::open(config.clone()).map_err(bad_config)?;
            let Some(failure) = self.first_failure(&client, opened).await else {
                return Ok(Reached { client, time_left: self.time_left(opened) });
            };
            let endpoints = client.endpoints().join(", ");
            if failure.contains("x509: ") || failure.contains("tls: ") {
                let text = format!("no TLS connection to {endpoints}: {failure}");
                return Err(Failure::new(BAD_CONNECTION, text));
            }
            if !waits || started.elapsed() >= config.dial_timeout {
                let remedy = "'quorate' starts one, --endpoints names others";
                let text = format!("no server at {endpoints}: {failure}. {remedy}");
                return Err(Failure::new(BAD_CONNECTION, text));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes `call` to one member, within the command's timeout. The inner error concerns only that member.
    pub async fn ask<T>(
        &self,
        endpoint: &str,
        call: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<Result<T, Error>, Failure> {
        let config = client::Config { endpoints: vec![endpoint.to_owned()], ..self.config.clone() };
        let opened = Instant::now();
        let client = match Client::open(config) {
            Ok(client) => client.with_binding(self.binding.clone()),
            Err(error @ Error::Endpoint { .. }) => return Ok(Err(error)),
            Err(error) => return Err(bad_config(error)),
        };
        if let Some(text) = self.first_failure(&client, opened).await {
            return Ok(Err(Error::Refused { code: Code::Unavailable, text }));
        }
        let time_left = self.time_left(opened);
        Ok(match client.log_in(client.dial_timeout()).await {
            Ok(()) => call(&client.with_timeout(time_left)).await,
            Err(error) => Err(error),
        })
    }

    /// Returns why no endpoint accepts connections. Under the name etcdctl, commands wait for one
    /// until their timeout instead.
    async fn first_failure(&self, client: &Client, opened: Instant) -> Option<String> {
        if !is_quorate() {
            return None;
        }
        // An endpoint that does not answer may be slow, so the request keeps half of the timeout.
        let wait = FIRST_FAILURE_MAX.min(self.command_timeout / 2);
        tokio::time::timeout(wait, client.first_failure()).await.ok()??;
        // A stalled member closes a connection that has sent no request for a second, but would
        // answer a request for its status. That close races with the timeout above, so a failure
        // that comes a second or more after `opened` does not count.
        (opened.elapsed() < FIRST_FAILURE_MAX).then(|| client.causes())
    }

    fn time_left(&self, opened: Instant) -> Duration {
        self.command_timeout.saturating_sub(opened.elapsed())
    }

    /// The endpoints given, or those of all members.
    pub async fn endpoints(&self, of_cluster: bool) -> Result<Vec<String>, Failure> {
        if !of_cluster {
            return Ok(self.config.endpoints.clone());
        }
        let reached = self.log_in(&self.config, self.binding.as_ref()).await;
        let Reached { client, time_left } =
            reached.map_err(|failure| Failure { code: ERROR, ..failure })?;
        let timeout = time_left / 2;
        // The state of the members is of most interest when they have no quorum.
        let members = match client.with_timeout(timeout).member_list(true).await {
            Ok(members) => Ok(members),
            Err(_no_quorum) => client.with_timeout(timeout).member_list(false).await,
        };
        let members = members.map_err(|error| {
            let what = "failed to fetch endpoints from etcd cluster member list";
            Failure::new(ERROR, format!("{what}: {error}"))
        })?;
        Ok(members.members.into_iter().flat_map(|member| member.client_urls).collect())
    }

    /// Shows an answer.
    pub fn show(&self, answer: &(impl Answer + ?Sized)) -> Result<(), Failure> {
        let mut out = std::io::BufWriter::new(std::io::stdout().lock());
        let shown = self.printer.show(&mut out, &mut std::io::stderr().lock(), answer);
        shown.and_then(|()| out.flush()).map_err(|error| match error.kind() {
            ErrorKind::Unsupported => Failure::new(BAD_FEATURE, error),
            _ => error.into(),
        })
    }
}

fn bad_config(error: Error) -> Failure {
    let code = match error {
        Error::CertificateWithoutKey { .. } | Error::TlsFile { .. } | Error::Tls(_) => {
            BAD_ARGUMENTS
        }
        _ => BAD_CONNECTION,
    };
    Failure::new(code, error)
}
