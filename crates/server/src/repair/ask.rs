//! Sends the requests of a [`Repair`] to the other members, and reports their answers to it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use machine::membership::Membership;
use node::repair::{
    CopyOffer, CopyRequest, Error, Next, PlaceRequest, Progress, Refusal, Repair, Start, Surveyed,
};
use port::http::header_value;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::{Shared, random};
use crate::cluster::join::parse_members;
use crate::config::Url;
use crate::peer::connect::{self, Connector};
use crate::peer::repair::{COPY_PATH, FIRST_START, OFFER, REFUSED, REPLACE_PATH, SECRET, json};

/// Time between two rounds through all peers.
const PAUSE: Duration = Duration::from_millis(500);
/// Time between two log lines about waiting, or about a copy.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a response that needs no work.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a response that may need two changes of the membership, and for each piece of a copy.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Drives one repair.
#[derive(Debug)]
pub(super) struct Asker {
    repair: Repair,
    connector: Connector,
    shared: Arc<Shared>,
    election_timeout: Duration,
    logged: Instant,
}

impl Asker {
    pub(super) fn new(
        repair: Repair,
        connector: Connector,
        shared: Arc<Shared>,
        election_timeout: Duration,
    ) -> Self {
        // A wait of a moment is normal.
        let logged = Instant::now()
            .checked_sub(LOG_INTERVAL.saturating_sub(SHORT_TIMEOUT))
            .unwrap_or_else(Instant::now);
        Self { repair, connector, shared, election_timeout, logged }
    }

    pub(super) async fn run(mut self) -> Result<Start, Error> {
        if self.repair.peers().is_empty() {
            // The first member of a cluster that has grown knows no others. They keep trying to reach it.
            sleep(self.election_timeout).await;
        }
        let mut is_announced = false;
        loop {
            let is_first_start = self.repair.is_first_start();
            let callers = {
                let mut state = self.shared.state.lock();
                state.is_first_start = is_first_start;
                state.callers.clone()
            };
            self.repair.add_peers(callers);
            if !is_first_start && !std::mem::replace(&mut is_announced, true) {
                let record = self.repair.record();
                tracing::warn!(
                    cause = record.cause.name(),
                    problem = record.problem,
                    "asking the other members for a repair"
                );
            }
            let progress = match self.repair.next(random()) {
                Next::Survey => self.survey().await,
                Next::Copy(peer, request) => self.copy(&peer, &request).await?,
                Next::Place(peer, request) => self.place(&peer, &request).await?,
            };
            match progress {
                Progress::Continue => {}
                Progress::Wait(reason) => {
                    self.show(&format!("waiting for the other members: {reason}"));
                    sleep(PAUSE).await;
                }
                Progress::Done(start) => return Ok(start),
            }
        }
    }

    async fn survey(&mut self) -> Progress {
        let peers = self.repair.peers();
        let answers = join_all(peers.iter().map(|peer| self.members(peer))).await;
        let answers = peers
            .iter()
            .zip(answers)
            .filter_map(|(peer, answer)| Some((peer.clone(), answer.ok()?)));
        let answers: BTreeMap<String, Surveyed> = answers.collect();
        self.repair.surveyed(&answers)
    }

    async fn members(&self, peer: &str) -> io::Result<Surveyed> {
        let response =
            self.send(peer, (Method::GET, "/members"), Bytes::new(), SHORT_TIMEOUT).await?;
        if response.headers().contains_key(FIRST_START) {
            return Ok(Surveyed::Empty);
        }
        let listed =
            connect::collect(response.into_body(), ANSWER_BYTES_MAX, SHORT_TIMEOUT).await?;
        Ok(Surveyed::Members(Membership::of(parse_members(&listed)?.into_iter().map(Into::into))))
    }

    async fn place(&mut self, peer: &str, request: &PlaceRequest) -> Result<Progress, Error> {
        let answer = async { decode(self.post(peer, REPLACE_PATH, json(request)).await?).await };
        match answer.await {
            Ok(place) => self.repair.placed(place),
            Err(refusal) => self.repair.refused(refusal),
        }
    }

    async fn copy(&mut self, peer: &str, request: &CopyRequest) -> Result<Progress, Error> {
        let offered = self.post(peer, COPY_PATH, json(request)).await.and_then(|response| {
            let offer = response.headers().get(OFFER).map_or(&[][..], |offer| offer.as_bytes());
            Ok((serde_json::from_slice::<CopyOffer>(offer).map_err(later)?, response.into_body()))
        });
        let (offer, mut body) = match offered {
            Ok(offered) => offered,
            Err(refusal) => return self.repair.refused(refusal),
        };
        let (mut copy, mut received) = (self.repair.begin_copy(offer)?, 0);
        tracing::info!(source = peer, bytes = offer.bytes, "copying the database");
        loop {
            let piece = match timeout(LONG_TIMEOUT, body.frame()).await {
                Ok(None) => return self.repair.install(copy),
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(Some(Err(error))) => return self.repair.refused(later(error)),
                Err(elapsed) => return self.repair.refused(later(elapsed)),
            };
            if let Err(fault) = copy.write(&piece) {
                return self.repair.copy_failed(fault);
            }
            received += piece.len() as u64;
            let (percent, megabytes) = (
                received * 100 / offer.bytes.max(received).max(1),
                offer.bytes.div_ceil(1_000_000),
            );
            self.show(&format!("copying the database from {peer}, {percent} % of {megabytes} MB"));
        }
    }

    /// Sends a request for help, and returns the response if the peer gives it.
    async fn post(
        &self,
        peer: &str,
        path: &str,
        request: String,
    ) -> Result<Response<Incoming>, Refusal> {
        // A peer that hangs must not take the long timeout from the others.
        self.send(peer, (Method::GET, "/version"), Bytes::new(), SHORT_TIMEOUT)
            .await
            .map_err(later)?;
        let response = self
            .send(peer, (Method::POST, path), request.into(), LONG_TIMEOUT)
            .await
            .map_err(later)?;
        match response.status() {
            StatusCode::OK => Ok(response),
            REFUSED => Err(decode(response).await?),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
                Err(Refusal::Never("it is an etcd, or an earlier release".to_owned()))
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                Err(Refusal::Later("it lacks its data, too".to_owned()))
            }
            status => Err(Refusal::Later(format!("it answered {status}"))),
        }
    }

    async fn send(
        &self,
        peer: &str,
        (method, path): (Method, &str),
        body: Bytes,
        time: Duration,
    ) -> io::Result<Response<Incoming>> {
        let url = Url::parse(peer).map_err(io::Error::other)?;
        let headers = HeaderMap::from_iter([(SECRET, header_value(&self.shared.secret))]);
        let mut connection = self.connector.open(&url).await?;
        connect::send(&mut connection, connect::request(method, &url, path, headers, body), time)
            .await
    }

    /// Tells clients, and now and then the log, what the member is doing.
    fn show(&mut self, activity: &str) {
        if self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            tracing::warn!(activity, "this member does not serve yet");
        }
        self.shared.state.lock().activity = format!("{}; {activity}", self.repair.record().problem);
    }
}

async fn decode<T: DeserializeOwned>(response: Response<Incoming>) -> Result<T, Refusal> {
    let body = connect::collect(response.into_body(), ANSWER_BYTES_MAX, SHORT_TIMEOUT).await;
    serde_json::from_slice(&body.map_err(later)?).map_err(later)
}

fn later(error: impl std::fmt::Display) -> Refusal {
    Refusal::Later(error.to_string())
}
