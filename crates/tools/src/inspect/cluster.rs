//! Finds the members, and asks each for its state.
//!
//! The given endpoints are asked beside the advertised ones, which may be out of reach behind a tunnel. An answer counts for
//! the member whose id it has, whichever address it came from. A survey has the members of one side: the one that the
//! command is bound to.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::{Binding, Client, Code};
use futures_util::future::join_all;
use machine::membership::is_self_promoting;
use proto::etcdserverpb::{self as pb, StatusResponse};
use proto::quoratepb::{InfoResponse, TimesRequest};
use rpc::api::{PROXY_CHECK_KEY, errors};

use super::Problem;
use super::metrics::{self, Metrics};
use super::name::escaped;
use super::sides::ON_OTHER_SIDE;
use crate::command::Invocation;
use crate::exit::Failure;
use crate::session::global::Context;
use crate::session::{log, page};

/// How long one member may hold up a report, unless `--command-timeout` is given.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pages that ask within this time share a survey.
const FRESH: Duration = Duration::from_millis(1500);
/// For this long a survey says well enough whom to ask.
const RECENT: Duration = Duration::from_secs(10);
const KEPT: Duration = Duration::from_mins(15);
/// Enough for a revision that deletes a million keys.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
pub struct Cluster {
    pub context: Context,
    /// They have logged in.
    clients: RefCell<BTreeMap<Target, Client>>,
    /// The oldest first.
    surveys: RefCell<VecDeque<Rc<Survey>>>,
    surveying: tokio::sync::Mutex<()>,
}

/// Whom a client calls.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// Whoever answers at the endpoint, on any side.
    Probe(String),
    /// The command's own side, at these endpoints.
    Keys(Vec<String>),
}

/// All members at one moment.
#[derive(Debug)]
pub struct Survey {
    pub(super) ended: Instant,
    pub(super) time_ms: i64,
    pub(super) members: Vec<Member>,
    /// The given endpoints, each with the id of the member that has answered there.
    pub(super) given: Vec<(String, Result<u64, Problem>)>,
    /// Of the given endpoints and of the members that those list, whichever cluster they belong to.
    pub(super) answers: Vec<Reading>,
    /// Those of them that belong to another side.
    pub(super) apart: Vec<Reading>,
}

#[derive(Debug)]
pub struct Member {
    pub(super) listed: pb::Member,
    pub(super) reading: Result<Reading, Problem>,
}

#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub(super) endpoint: String,
    pub(super) time_ms: i64,
    pub(super) status: StatusResponse,
    /// Its own list, read after the status. Empty if it cannot be read.
    pub(super) members: Vec<pb::Member>,
    /// Empty if they cannot be read.
    pub(super) metrics: Metrics,
    pub(super) info: Result<InfoResponse, Problem>,
    pub(super) is_auth_enabled: Option<bool>,
}

type Probed = Result<Reading, Problem>;

impl Cluster {
    pub fn new(invocation: &Invocation) -> Result<Self, Failure> {
        // Reports name the members that fail; the client's warnings would repeat that for every attempt.
        if !invocation.values.is_set("debug") {
            log::start_quietly();
        }
        Context::new(invocation).map(Self::of)
    }

    pub fn of(mut context: Context) -> Self {
        let config = &mut context.config;
        config.response_bytes_max =
            config.response_bytes_max.min(RESPONSE_BYTES_MAX.max(config.request_bytes_max));
        let (clients, surveys, surveying) = Default::default();
        Self { context, clients, surveys, surveying }
    }

    /// Asks all members now. Fails only if none has ever answered.
    pub async fn survey(&self) -> Result<Rc<Survey>, Problem> {
        let _turn = self.surveying.lock().await;
        if let Some(fresh) = self.last(FRESH) {
            return Ok(fresh);
        }
        let survey = Rc::new(Box::pin(self.ask_everywhere()).await?);
        let mut surveys = self.surveys.borrow_mut();
        surveys.retain(|survey| survey.ended.elapsed() < KEPT);
        surveys.push_back(Rc::clone(&survey));
        Ok(survey)
    }

    pub(super) async fn recent(&self) -> Result<Rc<Survey>, Problem> {
        match self.last(RECENT) {
            Some(recent) => Ok(recent),
            None => self.survey().await,
        }
    }

    /// Returns whether a member says that it serves the v2 API.
    pub async fn serves_v2(&self) -> bool {
        let serves = |reading: &Reading| reading.info.as_ref().is_ok_and(|info| info.serves_v2);
        self.recent().await.is_ok_and(|survey| survey.up().any(|(_, reading)| serves(reading)))
    }

    /// Returns the surveys of the last 15 minutes, the oldest first.
    pub(super) fn surveys(&self) -> Vec<Rc<Survey>> {
        self.surveys.borrow().iter().cloned().collect()
    }

    fn last(&self, age_max: Duration) -> Option<Rc<Survey>> {
        self.surveys.borrow().back().filter(|survey| survey.ended.elapsed() < age_max).cloned()
    }

    /// Returns a client for keys, without a deadline, and whether its reads have to be serializable. It sees what `get` sees.
    pub async fn data(&self) -> Result<(Client, bool), Problem> {
        let given = self.context.config.endpoints.clone();
        // A user who may not ask for the status may still read keys.
        let Ok(survey) = self.recent().await else {
            return Ok((self.client(Target::Keys(given)).await?, false));
        };
        Ok((self.client(Target::Keys(survey.key_endpoints()?)).await?, !survey.has_leader()))
    }

    /// Makes a call of the Inspect service to all members. Returns the answers by name, and a sentence for each other member.
    pub(super) async fn ask_all<T>(
        &self,
        call: impl AsyncFn(Client) -> Result<T, client::Error>,
    ) -> Result<(Vec<(String, T)>, Vec<String>), Problem> {
        let survey = self.recent().await?;
        let ask = async |member| -> Result<T, Problem> {
            Ok(call(self.inspected(member).await?.with_timeout(self.timeout())).await?)
        };
        let (mut answers, mut missing) = (Vec::new(), Vec::new());
        for (member, answer) in
            survey.members.iter().zip(join_all(survey.members.iter().map(ask)).await)
        {
            match answer {
                Ok(answer) => answers.push((member.name(), answer)),
                Err(Problem(why)) => missing.push(format!("{}: {why}", member.name())),
            }
        }
        Ok((answers, missing))
    }

    /// Returns a client of `member`, if that serves the Inspect service to this user.
    pub(super) async fn inspected(&self, member: &Member) -> Result<Client, Problem> {
        let reading =
            member.reading.as_ref().map_err(|_cause| Problem("it does not answer".to_owned()))?;
        reading.info.as_ref().map_err(Clone::clone)?;
        self.client(Target::Probe(reading.endpoint.clone())).await
    }

    pub(super) fn timeout(&self) -> Duration {
        if self.context.is_timeout_given { self.context.command_timeout } else { TIMEOUT }
    }

    async fn client(&self, target: Target) -> Result<Client, Problem> {
        if let Some(client) = self.clients.borrow().get(&target) {
            return Ok(client.clone());
        }
        let client = self.open(target.clone())?;
        Box::pin(client.log_in(self.timeout())).await.map_err(|error| match error.code() {
            Some(Code::InvalidArgument | Code::FailedPrecondition) => error.into(),
            _ => Problem(format!(
                "{} (a login with a password needs a quorum; one with a certificate does not)",
                Problem::from(error).0
            )),
        })?;
        self.clients.borrow_mut().insert(target, client.clone());
        Ok(client)
    }

    fn open(&self, target: Target) -> Result<Client, client::Error> {
        let (endpoints, binding) = match target {
            Target::Probe(url) => (vec![url], None),
            Target::Keys(endpoints) => (endpoints, self.context.binding.clone()),
        };
        let config = client::Config { endpoints, ..self.context.config.clone() };
        Ok(Client::open(config)?.with_binding(binding))
    }

    async fn ask_everywhere(&self) -> Result<Survey, Problem> {
        let (given, time_ms) =
            (&self.context.config.endpoints, jiff::Timestamp::now().as_millisecond());
        let known = self.last(Duration::MAX);
        let mut listed: Vec<pb::Member> = known
            .iter()
            .flat_map(|survey| &survey.members)
            .map(|member| member.listed.clone())
            .collect();
        let mut probed: BTreeMap<String, Probed> = BTreeMap::new();
        // The first answers may name members that were not known.
        for _round in 0..2 {
            // After a split, the given endpoints list different members.
            let named = at(given, &probed).flat_map(|reading| &reading.members);
            let members: Vec<_> = listed.iter().chain(named).cloned().collect();
            let all = given.iter().chain(members.iter().flat_map(|member| &member.client_urls));
            let new: BTreeMap<_, _> = all
                .rev()
                .map(|url| (address(url), url))
                .filter(|(key, _)| !probed.contains_key(*key))
                .collect();
            let answers = join_all(new.values().map(|endpoint| self.probe(endpoint))).await;
            probed.extend(new.into_keys().map(str::to_owned).zip(answers));
            self.take_list(&probed, &mut listed);
        }
        check_answers(&probed, &listed)?;
        let answers = answers(given, &listed, &probed);
        let is_apart = |reading: &Reading| reading.is_apart_from(self.binding().side(), &listed);
        let apart = answers.iter().filter(|reading| is_apart(reading)).cloned().collect();
        for answer in probed.values_mut().filter(|answer| answer.as_ref().is_ok_and(is_apart)) {
            *answer = Err(Problem(ON_OTHER_SIDE.to_owned()));
        }
        let id_at =
            |url: &str| probed[address(url)].as_ref().map(Reading::id).map_err(Clone::clone);
        let given = given.iter().map(|url| (url.clone(), id_at(url))).collect();
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        let members = listed
            .into_iter()
            .map(|listed| Member { reading: reading_of(&listed, &probed), listed })
            .collect();
        Ok(Survey { ended: Instant::now(), time_ms, members, given, answers, apart })
    }

    fn binding(&self) -> &Binding {
        self.context.binding.as_ref().expect("reports are about one cluster")
    }

    /// Takes the newest member list of this command's side. The first survey chooses the side: that
    /// of the first given endpoint with a leader.
    fn take_list(&self, probed: &BTreeMap<String, Probed>, listed: &mut Vec<pb::Member>) {
        let given = &self.context.config.endpoints;
        let mut first: Vec<&Reading> = at(given, probed).collect();
        first.sort_by_key(|reading| (reading.members.is_empty(), reading.status.leader == 0));
        for reading in &first {
            self.binding().adopt(reading.side());
        }
        let side = self.binding().side();
        if listed.is_empty()
            && let Some(reading) = first.iter().find(|reading| !reading.side().contradicts(side))
        {
            listed.clone_from(&reading.members);
        }
        // An advertised address may lead to another cluster from here.
        let is_known = |reading: &&Reading| listed.iter().any(|member| member.id == reading.id());
        let lists = first.into_iter().chain(probed.values().flatten().filter(is_known));
        let lists = lists.filter(|it| !it.members.is_empty() && !it.is_apart_from(side, listed));
        if let Some(newest) = lists.max_by_key(|reading| reading.status.raft_applied_index) {
            listed.clone_from(&newest.members);
        }
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        match Box::pin(self.ask(endpoint)).await {
            Err(why) if self.context.config.credentials.is_some() => {
                match tokio::join!(self.read_without_login(endpoint), self.why_not_ready(endpoint))
                {
                    (Some(reading), _) => Ok(reading),
                    (None, explanation) => Err(explanation.unwrap_or(why)),
                }
            }
            answer => answer,
        }
    }

    /// A member that is stalled or sheds its clients takes no login, but its metrics need none. Returns `None` for others.
    async fn read_without_login(&self, endpoint: &str) -> Option<Reading> {
        let client =
            self.open(Target::Probe(endpoint.to_owned())).ok()?.with_timeout(self.timeout());
        let page = page::get(&self.context, &client, endpoint, "/metrics").await.ok()?;
        let metrics = Metrics::parse(&page);
        let reading = Reading {
            endpoint: endpoint.to_owned(),
            time_ms: jiff::Timestamp::now().as_millisecond(),
            status: metrics.status()?,
            members: Vec::new(),
            metrics,
            info: Err(Problem("it takes no login now".to_owned())),
            is_auth_enabled: None,
        };
        (reading.is_stalled() || reading.shedding().is_some()).then_some(reading)
    }

    /// Returns what the readiness probe says of a member that has not served since its start, and so takes no login.
    async fn why_not_ready(&self, endpoint: &str) -> Option<Problem> {
        let client =
            self.open(Target::Probe(endpoint.to_owned())).ok()?.with_timeout(self.timeout());
        let page = page::get(&self.context, &client, endpoint, "/health").await.ok()?;
        let health: serde_json::Value = serde_json::from_str(&page).ok()?;
        match health["reason"].as_str()? {
            "RAFT NO LEADER" => Some(Problem("it runs, but has no leader (a login with a password needs a quorum; one with a certificate does not)".to_owned())),
            reason if reason.starts_with("quorate: ") || reason.ends_with(&*errors::CATCHING_UP.message) => Some(Problem(escaped(reason.as_bytes()))),
            _ => None,
        }
    }

    async fn ask(&self, endpoint: &str) -> Probed {
        let client =
            self.client(Target::Probe(endpoint.to_owned())).await?.with_timeout(self.timeout());
        let status = client.status().await?;
        let time_ms = jiff::Timestamp::now().as_millisecond();
        let metrics = page::get(&self.context, &client, endpoint, "/metrics");
        let info = async {
            // Ordinary users are refused, and this refusal stays out of the audit log.
            match client.inspect_times(TimesRequest::default()).await {
                Err(error) if error.is_permission_denied() || error.is_user_missing() => Err(error),
                _ => client.inspect_info().await,
            }
        };
        let (list, metrics, info) = tokio::join!(client.member_list(false), metrics, info);
        let metrics = Metrics::parse(&metrics.unwrap_or_default());
        let info = info.map_err(|error| match error.code() {
            Some(Code::Unimplemented) => Problem(metrics.why_unsupported().to_owned()),
            Some(Code::PermissionDenied) => Problem("this needs the role root".to_owned()),
            _ => error.into(),
        });
        // `AuthStatus` would add an entry to etcd's log each time. A read without a user shows the same.
        let is_auth_enabled = match &info {
            Ok(info) => Some(info.is_auth_enabled),
            Err(_) if self.has_credentials() => None,
            Err(_) => {
                let read = pb::RangeRequest {
                    key: PROXY_CHECK_KEY.into(),
                    serializable: true,
                    count_only: true,
                    ..Default::default()
                };
                client.range(read).await.ok().map(|_response| false)
            }
        };
        let reading = Reading {
            endpoint: endpoint.to_owned(),
            time_ms,
            status,
            members: list.map_or_default(|list| list.members),
            metrics,
            info,
            is_auth_enabled,
        };
        let list = &reading.members;
        if !list.is_empty() && list.iter().all(|member| member.id != reading.id()) {
            return Err(Problem(
                "it is a proxy or a removed member; name a member's client URL in --endpoints"
                    .to_owned(),
            ));
        }
        Ok(reading)
    }

    fn has_credentials(&self) -> bool {
        let config = &self.context.config;
        config.credentials.is_some() || config.tls.as_ref().is_some_and(|tls| tls.cert.is_some())
    }

    /// Returns the user that `ctl` has logged in as, if its options say.
    pub fn user(&self) -> Option<String> {
        if let Some(client::Credentials::Password { user, .. }) = &self.context.config.credentials {
            return Some(user.clone());
        }
        let chain =
            client::tls::read_certificates(self.context.config.tls.as_ref()?.cert.as_ref()?)
                .ok()?;
        Some(client::x509::Certificate::parse(chain.first()?).ok()?.common_name().to_owned())
    }
}

/// Fails if no member is known, or if the members refuse the caller, which is no fault of theirs.
fn check_answers(probed: &BTreeMap<String, Probed>, listed: &[pb::Member]) -> Result<(), Problem> {
    if !listed.is_empty() {
        let refusal = probed.values().find_map(|it| it.as_ref().err().filter(|it| it.is_refusal()));
        return match refusal.filter(|_| probed.values().all(Result::is_err)) {
            Some(Problem(why)) => Err(Problem(format!(
                "the members refuse this login now ({why}). Start the command again with a valid one"
            ))),
            None => Ok(()),
        };
    }
    let cause = |answer: &Probed| match answer {
        Ok(reading) if reading.is_stalled() => {
            "its disk is stalled; add other members to --endpoints".to_owned()
        }
        Ok(reading) if reading.shedding().is_some() => {
            "it is cut off; add other members to --endpoints".to_owned()
        }
        Ok(_) => "it does not list the members".to_owned(),
        Err(Problem(why)) if why.to_lowercase().contains("connection refused") => {
            format!("{why} (it is stopped or repairs itself; add other members to --endpoints)")
        }
        Err(Problem(why)) if why.contains("no answer to a new connection") => {
            format!("{why} (if it waits for other members to start, its log names them)")
        }
        Err(cause) => cause.0.clone(),
    };
    let causes: Vec<_> =
        probed.iter().map(|(endpoint, answer)| format!("{endpoint}: {}", cause(answer))).collect();
    Err(Problem(format!("no member reports its state. {}", causes.join("; "))))
}

pub(super) fn address(endpoint: &str) -> &str {
    endpoint.trim_start_matches("http://").trim_start_matches("https://")
}

fn at<'a>(
    urls: &'a [String],
    probed: &'a BTreeMap<String, Probed>,
) -> impl Iterator<Item = &'a Reading> {
    urls.iter().filter_map(|url| probed.get(address(url))?.as_ref().ok())
}

/// Leaves out the advertised addresses of a member that has answered elsewhere: from here, they may lead to another server.
fn answers(
    given: &[String],
    listed: &[pb::Member],
    probed: &BTreeMap<String, Probed>,
) -> Vec<Reading> {
    let mut found: Vec<&Reading> = at(given, probed).collect();
    for member in at(given, probed).flat_map(|reading| &reading.members).chain(listed) {
        if found.iter().all(|it| it.id() != member.id) {
            found.extend(at(&member.client_urls, probed).max_by_key(|it| it.id() == member.id));
        }
    }
    found.into_iter().cloned().collect()
}

/// Prefers the member's own addresses: a given endpoint may be a proxy, with the metrics of a proxy.
fn reading_of(member: &pb::Member, probed: &BTreeMap<String, Probed>) -> Result<Reading, Problem> {
    let mut own = member.client_urls.iter().filter_map(|url| probed.get(address(url)));
    if let Some(reading) =
        own.clone().chain(probed.values()).flatten().find(|reading| reading.id() == member.id)
    {
        return Ok(reading.clone());
    }
    if let Some(repair) = probed.values().flatten().find_map(|peer| peer.repair_of(member)) {
        return Err(repair);
    }
    Err(match own.next() {
        Some(Err(cause)) => cause.clone(),
        Some(Ok(_)) => Problem(
            "another member answers at its address; add its real one to --endpoints".to_owned(),
        ),
        None => Problem("it was added, and has not started yet".to_owned()),
    })
}

pub(super) fn is_other_side(why: &Problem) -> bool {
    why.0 == ON_OTHER_SIDE
}

impl Survey {
    pub(super) fn up(&self) -> impl Iterator<Item = (&Member, &Reading)> + Clone {
        self.members.iter().filter_map(|member| Some((member, member.reading.as_ref().ok()?)))
    }

    /// Returns those that are up, without the ones that are cut off from the leader or shed their clients.
    pub(super) fn connected(&self) -> impl Iterator<Item = (&Member, &Reading)> + Clone {
        self.up().filter(|(member, reading)| {
            reading.shedding().is_none() && !(member.is_leaderless() && self.has_leader())
        })
    }

    /// Returns the given endpoints on this side, or those of connected voters if the given ones
    /// cannot serve keys.
    pub(super) fn key_endpoints(&self) -> Result<Vec<String>, Problem> {
        let voters = self.connected().filter(|(member, _)| !member.listed.is_learner);
        let own = self.given.iter().filter(|(_, id)| !id.as_ref().is_err_and(is_other_side));
        let mut ids = own.clone().flat_map(|(_, id)| id);
        let is_served = ids.any(|id| voters.clone().any(|(member, _)| member.listed.id == *id));
        let mut endpoints: Vec<_> = voters.map(|(_, reading)| reading.endpoint.clone()).collect();
        if is_served || endpoints.is_empty() {
            endpoints = own.map(|(endpoint, _)| endpoint.clone()).collect();
        }
        if endpoints.is_empty() {
            return Err(Problem(proto::side::OTHER_SIDE.to_owned()));
        }
        Ok(endpoints)
    }

    pub(super) fn committed(&self) -> Option<u64> {
        self.up().map(|(_, reading)| reading.status.raft_index).max()
    }

    pub(super) fn has_leader(&self) -> bool {
        // A learner has no election timeout, and names its last leader for ever.
        let has_voter = self.up().any(|(member, _)| !member.listed.is_learner);
        self.up().any(|(member, reading)| {
            reading.status.leader != 0 && !(has_voter && member.listed.is_learner)
        })
    }

    pub(super) fn reading(&self, id: u64) -> Option<&Reading> {
        self.up().map(|(_, reading)| reading).find(|reading| reading.id() == id)
    }
}

impl Member {
    pub(super) fn is_on_other_side(&self) -> bool {
        self.reading.as_ref().is_err_and(is_other_side)
    }

    /// A member without a leader refuses logins, so that error may be its only answer.
    pub(super) fn is_leaderless(&self) -> bool {
        self.reading
            .as_ref()
            .map_or_else(|why| why.0.contains("no leader"), |reading| reading.status.leader == 0)
    }

    pub(super) fn name(&self) -> String {
        if self.listed.name.is_empty() {
            format!("{:x}", self.listed.id)
        } else {
            escaped(self.listed.name.as_bytes())
        }
    }
}

impl Reading {
    pub(super) fn id(&self) -> u64 {
        self.status.header.unwrap_or_default().member_id
    }

    pub(super) fn revision(&self) -> i64 {
        self.status.header.unwrap_or_default().revision
    }

    /// Returns how the member rates its disk: `healthy`, `slow` or `stalled`.
    pub(super) fn health(&self) -> Option<&str> {
        self.metrics.active(metrics::HEALTH, "state").next()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.health() == Some("stalled")
    }

    /// Returns why the member sends its clients to others: `stalled` or `cut_off`.
    pub(super) fn shedding(&self) -> Option<&str> {
        self.metrics.active(metrics::SHEDDING, "reason").next()
    }

    pub(super) fn reaches(&self, peer: u64) -> bool {
        self.metrics.active(metrics::ACTIVE_PEERS, "Remote").any(|id| id == format!("{peer:x}"))
    }

    /// Returns what this member knows about the repair of `peer`, whose client port is closed then.
    fn repair_of(&self, peer: &pb::Member) -> Option<Problem> {
        let mut repairs = self.info.iter().flat_map(|info| &info.repairs);
        if let Some(repair) = repairs.find(|repair| repair.member_id == peer.id) {
            let activity = escaped(repair.activity.as_bytes());
            return Some(Problem(format!("{}{activity}", errors::REPAIRING_PREFIX)));
        }
        let is_rejoining = peer.is_learner && is_self_promoting(peer.id) && self.reaches(peer.id);
        is_rejoining.then(|| Problem(errors::CATCHING_UP.message.into_owned()))
    }

    pub(super) fn is_short_of_memory(&self) -> bool {
        self.metrics.get(metrics::MEMORY_PRESSURE) > Some(0.0)
    }
}
