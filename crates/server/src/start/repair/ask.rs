//! Sends the requests of a [`Startup`] to the other members, and reports their answers to it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use node::repair::{CopyOffer, CopyRequest, Error, PlaceRequest, Progress, Refusal, Repair};
use node::startup::{Refused, Request, Startup, Step};
use port::http::header_value;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::{Shared, random};
use crate::config::Url;
use crate::peer::connect::{self, Connector};
use crate::peer::repair::{COPY_PATH, OFFER, REFUSED, REPLACE_PATH, SECRET, json};
use crate::peer::survey;

/// Time between two log lines about waiting, or about a copy.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a response that needs no work.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a response that may need two changes of the membership, and for each piece of a copy.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Drives one start.
#[derive(Debug)]
pub(super) struct Asker {
    connector: Connector,
    shared: Arc<Shared>,
    election_timeout: Duration,
    logged: Instant,
}

impl Asker {
    pub(super) fn new(
        connector: Connector,
        shared: Arc<Shared>,
        election_timeout: Duration,
    ) -> Self {
        // A wait of a moment is normal.
        let logged = Instant::now()
            .checked_sub(LOG_INTERVAL.saturating_sub(SHORT_TIMEOUT))
            .unwrap_or_else(Instant::now);
        Self { connector, shared, election_timeout, logged }
    }

    pub(super) async fn run(
        mut self,
        startup: &mut Startup,
        mut request: Request,
    ) -> Result<Step, Refused> {
        let (began, mut was_called) = (Instant::now(), false);
        loop {
            match request {
                Request::Survey(urls) => {
                    let answers =
                        survey::ask_all(&self.connector, urls, self.election_timeout).await;
                    startup.add_callers(self.shared.callers.take());
                    startup.surveyed(&answers, began.elapsed())?;
                }
                Request::Copy(peer, request) => {
                    let progress = self.copy(startup.repair()?, &peer, &request).await;
                    startup.advance(progress)?;
                }
                Request::Place(peer, request) => {
                    let progress = self.place(startup.repair()?, &peer, &request).await;
                    startup.advance(progress)?;
                }
                Request::Wait(time, reason) => {
                    let whom = if startup.knows_peers() { " for the other members" } else { "" };
                    if let Some(reason) = &reason {
                        self.show(&format!("waiting{whom}: {reason}"));
                    }
                    // The first call is usually that of another founder, which needs this vote.
                    if reason.is_some() && !was_called {
                        was_called = timeout(time, self.shared.callers.called()).await.is_ok();
                    } else {
                        sleep(time).await;
                    }
                    startup.add_callers(self.shared.callers.take());
                }
            }
            startup.check_volumes(began.elapsed())?;
            match startup.next(random())? {
                Step::Ask(next) => request = next,
                step => return Ok(step),
            }
            self.shared.follow(startup);
        }
    }

    async fn place(
        &self,
        repair: &mut Repair,
        peer: &str,
        request: &PlaceRequest,
    ) -> Result<Progress, Error> {
        let answer = async { decode(self.post(peer, REPLACE_PATH, json(request)).await?).await };
        match answer.await {
            Ok(place) => repair.placed(place),
            Err(refusal) => repair.refused(refusal),
        }
    }

    async fn copy(
        &mut self,
        repair: &mut Repair,
        peer: &str,
        request: &CopyRequest,
    ) -> Result<Progress, Error> {
        let offered = self.post(peer, COPY_PATH, json(request)).await.and_then(|response| {
            let offer = response.headers().get(OFFER).map_or(&[][..], |offer| offer.as_bytes());
            Ok((serde_json::from_slice::<CopyOffer>(offer).map_err(later)?, response.into_body()))
        });
        let (offer, mut body) = match offered {
            Ok(offered) => offered,
            Err(refusal) => return repair.refused(refusal),
        };
        let (mut copy, mut received) = (repair.begin_copy(offer)?, 0);
        tracing::info!(source = peer, bytes = offer.bytes, "copying the database");
        loop {
            let piece = match timeout(LONG_TIMEOUT, body.frame()).await {
                Ok(None) => return repair.install(copy),
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(Some(Err(error))) => return repair.refused(later(error)),
                Err(elapsed) => return repair.refused(later(elapsed)),
            };
            if let Err(fault) = copy.write(&piece) {
                return repair.copy_failed(fault);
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
        self.send(peer, Method::GET, "/version", Bytes::new(), SHORT_TIMEOUT)
            .await
            .map_err(later)?;
        let response = self
            .send(peer, Method::POST, path, request.into(), LONG_TIMEOUT)
            .await
            .map_err(later)?;
        match response.status() {
            StatusCode::OK => Ok(response),
            REFUSED => Err(decode(response).await?),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
                Err(Refusal::Never("it is an etcd".to_owned()))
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
        method: Method,
        path: &str,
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
        activity.clone_into(&mut self.shared.state.lock().activity);
    }
}

async fn decode<T: DeserializeOwned>(response: Response<Incoming>) -> Result<T, Refusal> {
    let body = connect::collect(response.into_body(), ANSWER_BYTES_MAX, SHORT_TIMEOUT).await;
    serde_json::from_slice(&body.map_err(later)?).map_err(later)
}

fn later(error: impl std::fmt::Display) -> Refusal {
    Refusal::Later(error.to_string())
}
