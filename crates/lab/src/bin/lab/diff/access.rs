//! The same reads and watches at a member and at its proxy, while authentication of both APIs is switched on and off.
//!
//! No etcd has the v2 nodes among its keys, so the member is the reference. Every step ends with a put of [`MARKER`], and every
//! watcher reads up to that. So both watchers of a pair get a revision under the same permissions.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::Method as Verb;
use lab::grpc::{Answer, Connection, TIMEOUT};
use lab::random::Random;
use lab::watch::{Canceled, Watch, is_resumable};
use prost::Message;
use proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest,
};
use proto::mvccpb::Event;
use tokio::time::{sleep, timeout};

use super::gateway::Gateway;
use super::generate::ROOT;
use super::member::Member;
use super::method::{self, Method};
use super::seed::{Plan, Tally};

const OPEN: &str = "no authentication";
const MARKER: &str = "marker";
const PASSWORD: &str = "p";
/// The key of the v2 user with its password hash.
const ROOT_KEY: &str = "\0v2uroot";
const WATCHERS_MAX: usize = 6;
/// How many revisions a read or a watcher goes back at most.
const HISTORY: i64 = 60;
/// Longer than a proxy needs to notice a switch by its periodic checks.
const PROXY_CHECKS: Duration = Duration::from_millis(1200);

struct Comparison {
    member: Connection,
    proxy: Connection,
    v2: Gateway,
    random: Random,
    /// The token of `root`, while either API has authentication.
    token: Option<String>,
    has_v2_auth: bool,
    has_v3_auth: bool,
    revision: i64,
    /// At the member and at the proxy.
    watchers: VecDeque<[Watcher; 2]>,
}

/// Runs one seed; a difference is the error.
pub(super) async fn run(plan: Plan<'_>, seed: u64, tally: &mut Tally) -> Result<()> {
    let member = Member::start_subject(plan, &["--enable-v2"]).await?;
    let mut comparison = Comparison {
        member: Connection::open(member.port).await?,
        proxy: member.connect().await?,
        v2: Gateway::open(member.port).await?,
        random: Random::new(seed),
        token: None,
        has_v2_auth: false,
        has_v3_auth: false,
        revision: 1,
        watchers: VecDeque::new(),
    };
    comparison.add_roots().await?;
    let (proxy, through) = member.proxy.as_ref().zip(plan.through).context("no proxy")?;
    // Only a switch that follows shared events can find a proxy with history in its memory.
    let (mut shared_events, mut switches_while_sharing) = (0.0, 0);
    for step in 0..plan.steps {
        let before = comparison.state();
        let result = comparison.step(tally).await;
        result.with_context(|| format!("seed {seed}, step {step}, {}", comparison.state()))?;
        if before == OPEN && comparison.state() != OPEN {
            let earlier = std::mem::replace(&mut shared_events, proxy.shared_events().await?);
            switches_while_sharing += usize::from(shared_events > earlier);
        }
    }
    ensure!(
        (switches_while_sharing >= 3) == through.is_shared,
        "seed {seed}: authentication was enabled {switches_while_sharing} times while watches were shared; \
         a sharing proxy needs about 500 steps"
    );
    Ok(())
}

impl Comparison {
    async fn add_roots(&mut self) -> Result<()> {
        let (name, password) = (ROOT.to_owned(), PASSWORD.to_owned());
        let add = AuthUserAddRequest { name, password, ..Default::default() };
        self.change(&method::USER_ADD, &add).await?;
        let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
        self.change(&method::USER_GRANT_ROLE, &grant).await?;
        // `root:p`
        self.v2.authorization = Some("Basic cm9vdDpw".to_owned());
        self.change_v2(Verb::PUT, "/v2/auth/users/root", r#"{"user":"root","password":"p"}"#).await
    }

    fn state(&self) -> &'static str {
        match (self.has_v2_auth, self.has_v3_auth) {
            (false, false) => OPEN,
            (true, false) => "authentication of v2",
            (false, true) => "authentication of v3",
            (true, true) => "authentication of both",
        }
    }

    /// `/v2` refuses all clients while only v3 has authentication.
    fn serves_v2(&self) -> bool {
        self.has_v2_auth || !self.has_v3_auth
    }

    async fn step(&mut self, tally: &mut Tally) -> Result<()> {
        // Authentication is off most of the time, because only then are streams shared.
        let weight = |is_enabled: bool| if is_enabled { 12 } else { 3 };
        match self.random.weighted(&[weight(self.has_v2_auth), weight(self.has_v3_auth), 80]) {
            0 if self.serves_v2() => {
                let verb = if self.has_v2_auth { Verb::DELETE } else { Verb::PUT };
                self.change_v2(verb, "/v2/auth/enable", "").await?;
                self.has_v2_auth = !self.has_v2_auth;
                self.finish_switch(tally).await?;
            }
            1 => {
                let method =
                    if self.has_v3_auth { &method::AUTH_DISABLE } else { &method::AUTH_ENABLE };
                self.change(method, &()).await?;
                self.has_v3_auth = !self.has_v3_auth;
                self.finish_switch(tally).await?;
            }
            _ => {}
        }
        if self.serves_v2() && self.random.chance(600) {
            let url = format!("/v2/keys/{}?value={}", self.random.below(4), self.revision);
            self.change_v2(Verb::PUT, &url, "").await?;
        }
        let put = PutRequest { key: MARKER.into(), ..Default::default() };
        let header = PutResponse::decode(self.change(&method::PUT, &put).await?)?.header;
        self.revision = header.context("no header")?.revision;
        self.compare_watchers(tally).await?;
        self.compare_range(tally).await
    }

    async fn finish_switch(&mut self, tally: &mut Tally) -> Result<()> {
        self.check_member().await?;
        tally.count(&format!("switch to {}", self.state()), "0");
        self.token = None;
        if self.has_v2_auth || self.has_v3_auth {
            let login = AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
            let response = self.change(&method::AUTHENTICATE, &login).await?;
            self.token = Some(AuthenticateResponse::decode(response)?.token);
        }
        if self.random.chance(if self.token.is_none() { 400 } else { 50 }) {
            sleep(PROXY_CHECKS).await;
        }
        Ok(())
    }

    /// Checks that the member withholds the password hash exactly while it has to. Otherwise equal answers would prove nothing.
    async fn check_member(&self) -> Result<()> {
        let get = RangeRequest { key: ROOT_KEY.into(), ..Default::default() };
        let message = call(&self.member, &method::RANGE, &get).await?.messages.pop();
        let found = RangeResponse::decode(message.unwrap_or_default())?.kvs;
        ensure!(found.len() == usize::from(self.state() == OPEN), "the member answers {found:?}");
        Ok(())
    }

    /// Calls the member as `root`. The proxy does not see the call, and so cannot learn from it.
    async fn change(&self, method: &Method, request: &impl Message) -> Result<Bytes> {
        let mut answer = call(&self.member.with_token(self.token.clone()), method, request).await?;
        answer.messages.pop().with_context(|| format!("{}: {answer}", method.name))
    }

    async fn change_v2(&mut self, verb: Verb, url: &str, body: &str) -> Result<()> {
        let answer = self.v2.send(verb, url, "application/json", body).await?;
        ensure!(answer.status < 300, "{url}: {answer:?}");
        Ok(())
    }

    /// Returns the connections of one client, most often without a user, to the member and to the proxy.
    fn client(&mut self) -> [Connection; 2] {
        let token = if self.random.chance(250) { self.token.clone() } else { None };
        [self.member.with_token(token.clone()), self.proxy.with_token(token)]
    }

    fn recent_revision(&mut self) -> i64 {
        self.random.within((self.revision - HISTORY).max(1), self.revision)
    }

    async fn compare_range(&mut self, tally: &mut Tally) -> Result<()> {
        let (key, range_end) = self.random.pick(&[("\0", "\0"), (ROOT_KEY, ""), (MARKER, "")]);
        let request = RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            revision: if self.random.chance(300) { self.recent_revision() } else { 0 },
            serializable: self.random.chance(500),
            ..Default::default()
        };
        let [member, proxy] = self.client();
        let expected = call(&member, &method::RANGE, &request).await?;
        let got = call(&proxy, &method::RANGE, &request).await?;
        ensure!(got == expected, "{request:?}\n  member: {expected:?}\n  proxy:  {got:?}");
        tally.count(&format!("Range with {}", self.state()), &expected.code);
        Ok(())
    }

    async fn compare_watchers(&mut self, tally: &mut Tally) -> Result<()> {
        let start_revision = self.recent_revision();
        let chosen = self.random.below(2 * WATCHERS_MAX);
        if let Some(pair) = self.watchers.get_mut(chosen) {
            for watcher in pair {
                watcher.request.start_revision = start_revision;
                watcher.request.watch_id += 1;
                watcher.is_created = false;
            }
        } else {
            let request = WatchCreateRequest {
                key: self.random.pick(&["\0", "\0", MARKER]).into(),
                range_end: "\0".into(),
                start_revision,
                prev_kv: self.random.chance(500),
                watch_id: 1,
                ..Default::default()
            };
            let pair = self.client().map(|connection| Watcher::new(connection, request.clone()));
            self.watchers.push_front(pair);
            self.watchers.truncate(WATCHERS_MAX);
        }
        for [mut member, mut proxy] in std::mem::take(&mut self.watchers) {
            let request = format!("{:?}", member.request);
            let got = proxy.read(self.revision).await.context(format!("proxy: {request}"))?;
            let expected = member.read(self.revision).await.context("member")?;
            ensure!(got == expected, "{request}\n  member: {expected:?}\n  proxy:  {got:?}");
            let code = if expected.cancel_reason.is_some() { "canceled" } else { "0" };
            tally.count(&format!("Watch with {}", self.state()), code);
            if expected.cancel_reason.is_none() {
                self.watchers.push_back([member, proxy]);
            }
        }
        Ok(())
    }
}

async fn call(connection: &Connection, method: &Method, request: &impl Message) -> Result<Answer> {
    connection.call(&method.path(), &request.encode_to_vec(), None).await
}

/// A watcher that resumes after `Unavailable`, as etcd's clients do.
struct Watcher {
    connection: Connection,
    /// Has the next revision that the watcher needs.
    request: WatchCreateRequest,
    stream: Option<Watch>,
    /// Whether the stream has this watcher. Earlier watchers stay on the stream, and are ignored.
    is_created: bool,
}

#[derive(Debug, Default, PartialEq)]
struct Received {
    events: Vec<Event>,
    cancel_reason: Option<String>,
}

impl Watcher {
    fn new(connection: Connection, request: WatchCreateRequest) -> Self {
        Self { connection, request, stream: None, is_created: false }
    }

    /// Reads up to revision `last`, or until the watcher is refused.
    async fn read(&mut self, last: i64) -> Result<Received> {
        let mut received = Received::default();
        let reading = async {
            while self.request.start_revision <= last && received.cancel_reason.is_none() {
                match self.next_events().await {
                    Ok(events) => received.events.extend(events),
                    Err(error) if is_resumable(&error) => self.stream = None,
                    Err(error) => {
                        let Canceled(response) = error.downcast()?;
                        ensure!(response.created, "a watcher is canceled unasked: {response:?}");
                        received.cancel_reason = Some(response.cancel_reason);
                    }
                }
            }
            anyhow::Ok(())
        };
        timeout(TIMEOUT, reading).await.context("the watcher has stalled")??;
        Ok(received)
    }

    async fn next_events(&mut self) -> Result<Vec<Event>> {
        let stream = match &mut self.stream {
            Some(stream) if self.is_created => stream,
            Some(stream) => {
                stream.add(self.request.clone());
                stream
            }
            None => self.stream.insert(Watch::open(&self.connection, self.request.clone()).await?),
        };
        self.is_created = true;
        let response = stream.next().await?;
        if response.watch_id != self.request.watch_id {
            return Ok(Vec::new());
        }
        if let Some(record) = response.events.last().and_then(|event| event.kv.as_ref()) {
            self.request.start_revision = record.mod_revision + 1;
        }
        Ok(response.events)
    }
}
