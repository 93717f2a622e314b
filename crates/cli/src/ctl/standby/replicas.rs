//! A connection to each replica.

use std::time::Duration;

use client::{Client, Code, Credentials, StandbyCall};
use futures_util::future::join_all;
use node::standby::plan::{Refusal, Replica};
use proto::quoratepb::{PromotionPlan, StandbyRequest};

use crate::exit::Failure;
use crate::session::context::Context;

pub(super) struct Replicas {
    clients: Vec<Client>,
    /// With the user and the password.
    request: StandbyRequest,
    timeout: Duration,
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
    pub(super) fn open(context: &Context) -> Result<Self, Failure> {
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
        Ok(Self { clients, request, timeout: context.command_timeout })
    }

    pub(super) async fn ask_each(&self) -> Vec<Result<Replica, Problem>> {
        join_all((0..self.clients.len()).map(|place| self.call(place, StandbyCall::Status, None)))
            .await
    }

    pub(super) async fn ask_all(&self) -> Result<Vec<Replica>, Problem> {
        self.ask_each().await.into_iter().collect()
    }

    pub(super) async fn call(
        &self,
        place: usize,
        call: StandbyCall,
        plan: Option<&PromotionPlan>,
    ) -> Result<Replica, Problem> {
        let client = self.clients[place].with_timeout(self.timeout);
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
                    "{endpoint} does not answer: {error}. If that replica is lost, leave it out"
                )
            } else {
                format!("{endpoint}: {error}")
            };
            Problem { text, may_pass }
        })
    }
}
