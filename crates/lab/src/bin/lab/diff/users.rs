//! The same requests by several users, while authentication is enabled: who may do what, and what each change of users and roles
//! answers.
//!
//! Not compared are the indexes in `Status`, since etcd puts reads of users and roles into its log, and tokens, which are random.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, bail};
use lab::grpc::{Answer, Connection};
use prost::Message as _;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, AuthenticateResponse, HashKvRequest, PutResponse, RangeRequest,
};

use super::compare::{self, Exchange};
use super::generate::{Call, Generator, PASSWORDS, ROOT, View};
use super::member::Member;
use super::method::{self, Descriptors};
use super::rephrase;
use super::replica::Replica;
use super::seed::{Plan, Tally};

/// So many steps from one login to the next.
const LOGIN_STEPS: usize = 5;
/// So many of the last requests are shown with a difference.
const RECENT: usize = 12;
/// Callers besides `root`, by their number: without a token, with a forged one, and users.
const CALLERS: usize = 7;
const FORGED: &str = "abcdefghijklmnop.7";

/// Both servers.
struct Pair {
    reference: Connection,
    subject: Connection,
    replica: Option<Replica>,
    /// The tokens of `root`, then those of each caller, for both servers.
    tokens: [[Option<String>; 2]; CALLERS + 1],
    descriptors: Descriptors,
    view: View,
    recent: VecDeque<String>,
}

/// Runs one seed; a difference is the error.
pub(super) async fn run(plan: Plan<'_>, seed: u64, tally: &mut Tally) -> Result<()> {
    let reference = Member::start(plan.reference).await.context("reference")?;
    let subject = Member::start_subject(plan, &[]).await.context("subject")?;
    let mut tokens: [[Option<String>; 2]; CALLERS + 1] = Default::default();
    tokens[2] = [Some(FORGED.to_owned()), Some(FORGED.to_owned())];
    let mut pair = Pair {
        reference: reference.connect().await?,
        subject: subject.connect().await?,
        replica: Replica::of(&reference, &subject).await?,
        tokens,
        descriptors: Descriptors::load()?,
        view: View { revision: 1, ..View::default() },
        recent: VecDeque::new(),
    };
    let result = pair.play(&mut Generator::new(seed), plan.steps, tally).await;
    result.with_context(|| {
        let recent: Vec<&str> = pair.recent.iter().map(String::as_str).collect();
        format!("seed {seed}, step {}, after\n    {}\n", tally.steps, recent.join("\n    "))
    })
}

impl Pair {
    async fn play(
        &mut self,
        generator: &mut Generator,
        steps: usize,
        tally: &mut Tally,
    ) -> Result<()> {
        self.enable(tally).await?;
        for step in 0..steps {
            if step % LOGIN_STEPS == 0 {
                let (caller, name, password) = generator.login(CALLERS - 2);
                self.login(3 + caller, name, password, tally).await?;
            }
            let Some(mut call) = generator.next_as_user(self.view) else { continue };
            rephrase::unify_large(&mut call);
            if rephrase::for_reference(&call) != call.message {
                continue;
            }
            let caller = generator.caller(CALLERS + 1, &call);
            self.call(caller, &call, tally).await?;
            if call.method.name == "AuthDisable" || call.method.name == "UserChangePassword" {
                self.enable(tally).await?;
            }
        }
        self.check_everything(tally).await
    }

    /// Enables authentication and authenticates `root`, whose password may be any.
    async fn enable(&mut self, tally: &mut Tally) -> Result<()> {
        let password = PASSWORDS[0].to_owned();
        let add = AuthUserAddRequest {
            name: ROOT.into(),
            password: password.clone(),
            ..Default::default()
        };
        let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
        let change =
            AuthUserChangePasswordRequest { name: ROOT.into(), password, ..Default::default() };
        self.call(0, &Call::of(&method::USER_ADD, &add), tally).await?;
        self.call(0, &Call::of(&method::USER_GRANT_ROLE, &grant), tally).await?;
        for password in PASSWORDS {
            self.login(0, ROOT, password, tally).await?;
        }
        self.call(0, &Call::of(&method::USER_CHANGE_PASSWORD, &change), tally).await?;
        self.call(0, &Call::of(&method::AUTH_ENABLE, &AuthEnableRequest {}), tally).await?;
        self.login(0, ROOT, PASSWORDS[0], tally).await?;
        if self.tokens[0][0].is_none() {
            bail!("root cannot be authenticated");
        }
        Ok(())
    }

    /// Gives the caller with this number the tokens of a user, if the password is right.
    async fn login(
        &mut self,
        caller: usize,
        name: &str,
        password: &str,
        tally: &mut Tally,
    ) -> Result<()> {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let answers = self.call(caller, &Call::of(&method::AUTHENTICATE, &request), tally).await?;
        let token = |answer: &Answer| -> Option<String> {
            Some(AuthenticateResponse::decode(answer.messages.first()?.as_ref()).ok()?.token)
        };
        if answers[0].code == "0" {
            self.tokens[caller] = [token(&answers[0]), token(&answers[1])];
        }
        Ok(())
    }

    /// Sends one call to both servers in the name of a caller, and compares the answers.
    async fn call(&mut self, caller: usize, call: &Call, tally: &mut Tally) -> Result<[Answer; 2]> {
        if self.recent.len() >= RECENT {
            self.recent.pop_front();
        }
        let request = compare::describe_request(call, &self.descriptors);
        self.recent.push_back(format!("{caller}: {request}"));
        let path = call.method.path();
        let [one, two] = self.tokens[caller].clone();
        let (one, two) = (self.reference.with_token(one), self.subject.with_token(two));
        let (reference, subject) =
            (one.call(&path, &call.message, None), two.call(&path, &call.message, None));
        let (reference, subject) = if call.method.name == "RoleGrantPermission" {
            let subject = subject.await.context("subject")?;
            // etcd would store it. The suite `beside` checks that exactly the grants that fail there are refused.
            if subject.text.contains("revoke that permission first") {
                tally.count(call.method.name, &subject.code);
                return Ok([subject.clone(), subject]);
            }
            (reference.await, Ok(subject))
        } else {
            tokio::join!(reference, subject)
        };
        let (reference, mut subject) =
            (reference.context("reference")?, subject.context("subject")?);
        if let Some(replica) = &self.replica {
            replica.translate(call, &reference, &mut subject)?;
        }
        tally.count(call.method.name, &reference.code);
        let exchange = Exchange::Grpc { call, reference: &reference, subject: &subject };
        let without_content = ["Status", "Authenticate"].contains(&call.method.name);
        let is_equal = exchange.is_equal()
            || without_content && reference.code == subject.code && reference.text == subject.text;
        if !is_equal {
            tally.excuse(&exchange, &self.descriptors)?;
        }
        if !call.method.reads
            && let Some(message) = reference.messages.first()
            && let Some(header) =
                PutResponse::decode(message.as_ref()).ok().and_then(|it| it.header)
        {
            self.view.revision = self.view.revision.max(header.revision);
        }
        Ok([reference, subject])
    }

    /// Compares all keys, and the hash of the store.
    async fn check_everything(&mut self, tally: &mut Tally) -> Result<()> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        self.call(0, &Call::of(&method::RANGE, &all), tally).await?;
        let hash = HashKvRequest { revision: 0 };
        self.call(0, &Call::of(&method::HASH_KV, &hash), tally).await?;
        Ok(())
    }
}
