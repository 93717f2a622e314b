//! A connection to each replica.

use client::{Client, Code, Credentials, StandbyCall};
use futures_util::future::join_all;
use node::standby::plan::{Refusal, Replica};
use proto::quoratepb::{PromotionPlan, StandbyRequest};
use tools::exit::Failure;
use tools::inspect::metrics::Metrics;
use tools::session::context::Context;
use tools::session::{complain, page};

pub(super) struct Replicas {
    clients: Vec<Client>,
    /// With the user and the password.
    request: StandbyRequest,
    context: Context,
}

/// Why a step has failed.
pub(super) struct Problem {
    pub(super) text: String,
    /// Whether a restart of the replica explains it.
    pub(super) may_pass: bool,
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self { text: refusal.to_string(), may_pass: false }
    }
}

impl Replicas {
    pub(super) fn open(context: Context) -> Result<Self, Failure> {
        let request = match context.config.credentials.clone() {
            None => StandbyRequest::default(),
            Some(Credentials::Password { user, password }) => {
                StandbyRequest { user, password, plan: None }
            }
            Some(Credentials::Token(_)) => {
                return Err(Failure::bad_arguments(
                    "standby needs --user or a client certificate, not a token",
                ));
            }
        };
        let mut clients = Vec::new();
        for endpoint in &context.config.endpoints {
            clients.push(Client::open(client::Config {
                endpoints: vec![endpoint.clone()],
                credentials: None,
                ..context.config.clone()
            })?);
        }
        Ok(Self { clients, request, context })
    }

    pub(super) async fn ask_each(&self) -> Vec<Result<Replica, Problem>> {
        join_all((0..self.clients.len()).map(|place| self.call(place, StandbyCall::Status, None)))
            .await
    }

    pub(super) async fn ask_all(&self) -> Result<Vec<Replica>, Problem> {
        self.ask_each().await.into_iter().collect()
    }

    /// Returns the metrics of each replica, which need no login; empty ones where they cannot be read.
    pub(super) async fn metrics(&self) -> Vec<Metrics> {
        let read = async |client: &Client| {
            let client = client.with_timeout(self.context.command_timeout);
            let page = page::get(&self.context, &client, &client.endpoints()[0], "/metrics").await;
            Metrics::parse(&page.unwrap_or_default())
        };
        join_all(self.clients.iter().map(read)).await
    }

    /// Drops the replicas that `without` names, and returns the others. Each name that no replica has may stand for a silent one.
    pub(super) async fn leave_out(&mut self, without: &[&str]) -> Result<Vec<Replica>, Failure> {
        let answers = self.ask_each().await;
        let is_left_out = |replica: &Replica| without.contains(&replica.name.as_str());
        let mut may_be_silent = without
            .len()
            .saturating_sub(answers.iter().flatten().filter(|it| is_left_out(it)).count());
        let mut found = Vec::new();
        for (client, answer) in std::mem::take(&mut self.clients).into_iter().zip(answers) {
            match answer {
                Ok(replica) if is_left_out(&replica) => {}
                Ok(replica) => {
                    self.clients.push(client);
                    found.push(replica);
                }
                Err(problem) if problem.may_pass && may_be_silent > 0 => {
                    may_be_silent -= 1;
                    complain(&format!(
                        "leaving out {}, which does not answer\n",
                        client.endpoints()[0]
                    ))?;
                }
                Err(problem) => return Err(super::refused(problem.text)),
            }
        }
        if found.is_empty() {
            Err(super::refused("no replica is left: check --endpoints and --without"))
        } else {
            Ok(found)
        }
    }

    pub(super) async fn call(
        &self,
        place: usize,
        call: StandbyCall,
        plan: Option<&PromotionPlan>,
    ) -> Result<Replica, Problem> {
        let client = self.clients[place].with_timeout(self.context.command_timeout);
        let answer = client
            .standby(call, StandbyRequest { plan: plan.cloned(), ..self.request.clone() })
            .await;
        answer.map(Replica::from).map_err(|error| {
            let endpoint = &client.endpoints()[0];
            let may_pass = matches!(
                error.code(),
                None | Some(
                    Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
                )
            );
            let text = if error.code() == Some(Code::Unimplemented) {
                format!("{endpoint} is an etcd or an earlier Quorate, and no replica")
            } else if may_pass {
                format!(
                    "{endpoint} does not answer: {error}. If that replica is lost, pass its name to --without"
                )
            } else {
                format!("{endpoint}: {error}")
            };
            Problem { text, may_pass }
        })
    }
}
