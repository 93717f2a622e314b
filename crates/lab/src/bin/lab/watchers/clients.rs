//! One process of watching clients. It prints `VERSION RESUMED` when all have a version of the key, and fails at the first wrong event.
//!
//! The clients speak HTTP/2 by hand: with a library they would need more memory and CPU than the proxies. They never update a
//! window, because all events of a run fit into the first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use lab::grpc;
use lab::random::Random;
use lab::watch;
use lab::workspace;
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::KEY;

/// Each client has a loopback address of its own, so that ports do not run out.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 0);
/// More could overflow a listener's backlog, and would then wait for a retransmission.
const CONNECTING_MAX: usize = 200;
/// Consecutive clients that begin at the same proxy, so that few processes need a CPU at a time.
const BLOCK_CLIENTS: usize = 500;
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// The preface, empty settings, and the acknowledgement of the server's.
const OPENING: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0";
/// `:method`, `:scheme`, `:path`, `:authority`, `content-type` and `te` in HPACK.
const CALL: &[u8] = b"\x83\x86\x44\x19/etcdserverpb.Watch/Watch\x41\x09localhost\
                      \x5f\x10application/grpc\x40\x02te\x08trailers";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Runs clients until one fails. The arguments are first and end of their numbers, and the addresses of the proxies.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let [first, end, proxies @ ..] = arguments else { bail!("too few arguments") };
    let numbers = first.parse::<u32>()?..end.parse()?;
    let shared = Rc::new(Shared {
        proxies: proxies.iter().map(|proxy| proxy.parse()).collect::<Result<_, _>>()?,
        clients: numbers.len(),
        connecting: Semaphore::new(CONNECTING_MAX),
        reached: RefCell::default(),
        resumed: Cell::new(0),
        decoded: RefCell::default(),
    });
    workspace::block_on(async {
        let mut tasks = JoinSet::new();
        for number in numbers {
            let client =
                Client { shared: Rc::clone(&shared), number, version: 0, next_revision: 0 };
            tasks.spawn_local(client.work());
        }
        tasks.join_next().await.context("no clients")??
    })
}

struct Shared {
    proxies: Vec<SocketAddr>,
    clients: usize,
    connecting: Semaphore,
    /// How many clients have got each version.
    reached: RefCell<BTreeMap<i64, usize>>,
    resumed: Cell<u64>,
    /// Most clients get the same bytes, which are decoded once.
    decoded: RefCell<BTreeMap<Vec<u8>, Rc<WatchResponse>>>,
}

impl Shared {
    fn reach(&self, version: i64) {
        let mut reached = self.reached.borrow_mut();
        let clients = reached.entry(version).or_default();
        *clients += 1;
        if *clients == self.clients {
            workspace::say(&format!("{version} {}", self.resumed.get()));
        }
    }

    fn decode(&self, message: &[u8]) -> Result<Rc<WatchResponse>> {
        if let Some(response) = self.decoded.borrow().get(message) {
            return Ok(Rc::clone(response));
        }
        let response = Rc::new(WatchResponse::decode(message)?);
        ensure!(!response.canceled, "the watcher was canceled: {response:?}");
        self.decoded.borrow_mut().insert(message.to_vec(), Rc::clone(&response));
        Ok(response)
    }
}

struct Client {
    shared: Rc<Shared>,
    number: u32,
    /// Of the key, in the last event.
    version: i64,
    /// 0 until the first watcher is created.
    next_revision: i64,
}

impl Client {
    async fn work(mut self) -> Result<()> {
        let mut random = Random::new(self.number.into());
        let mut proxy =
            self.shared.proxies[self.number as usize / BLOCK_CLIENTS % self.shared.proxies.len()];
        loop {
            let Err(error) = self.watch(proxy).await;
            ensure!(error.is::<io::Error>(), "client {} at {proxy}: {error:#}", self.number);
            tokio::time::sleep(RESUME_PAUSE).await;
            proxy = random.pick(&self.shared.proxies);
        }
    }

    async fn watch(&mut self, proxy: SocketAddr) -> Result<std::convert::Infallible> {
        let shared = &self.shared;
        let permit = shared.connecting.acquire().await?;
        let mut stream = Stream::open(self.number, proxy, self.next_revision).await?;
        let created = stream.next(shared).await?;
        drop(permit);
        ensure!(created.created, "the first response is {created:?}");
        if self.next_revision == 0 {
            self.next_revision = created.header.unwrap_or_default().revision + 1;
            shared.reach(0);
        } else {
            shared.resumed.set(shared.resumed.get() + 1);
        }
        loop {
            for event in &stream.next(shared).await?.events {
                let kv = event.kv.as_ref().context("an event without a key")?;
                ensure!(kv.version == self.version + 1, "{kv:?} after version {}", self.version);
                (self.version, self.next_revision) = (kv.version, kv.mod_revision + 1);
                shared.reach(kv.version);
            }
        }
    }
}

/// A connection with one watch stream.
struct Stream {
    socket: TcpStream,
    /// Unread bytes of the connection.
    frames: Vec<u8>,
    /// Unread bytes of the stream.
    messages: Vec<u8>,
}

impl Stream {
    async fn open(client: u32, proxy: SocketAddr, start_revision: i64) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + client), 0).into())?;
        let mut socket = socket.connect(proxy).await?;
        let create = WatchCreateRequest { key: KEY.into(), start_revision, ..Default::default() };
        let create = grpc::frame(&watch::request(RequestUnion::CreateRequest(create)));
        let mut bytes = OPENING.to_vec();
        for (kind, flags, payload) in [(HEADERS, END_HEADERS, CALL), (DATA, 0, &create)] {
            let [.., a, b, c] = payload.len().to_be_bytes();
            bytes.extend_from_slice(&[a, b, c, kind, flags, 0, 0, 0, 1]);
            bytes.extend_from_slice(payload);
        }
        socket.write_all(&bytes).await?;
        Ok(Self { socket, frames: Vec::new(), messages: Vec::new() })
    }

    /// Returns the next response. The end of the stream is an I/O error, whatever its status is.
    async fn next(&mut self, shared: &Shared) -> Result<Rc<WatchResponse>> {
        let ended = || io::Error::from(io::ErrorKind::UnexpectedEof);
        loop {
            if let [_, a, b, c, d, ref rest @ ..] = *self.messages
                && let Some(message) = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize)
            {
                let (response, len) = (shared.decode(message), message.len());
                self.messages.drain(..5 + len);
                return response;
            }
            if let [a, b, c, kind, flags, _, _, _, _, ref rest @ ..] = *self.frames
                && let Some(payload) = rest.get(..u32::from_be_bytes([0, a, b, c]) as usize)
            {
                match (kind, flags & END_STREAM) {
                    (DATA | HEADERS, END_STREAM) | (RST_STREAM, _) => bail!(ended()),
                    (DATA, _) => self.messages.extend_from_slice(payload),
                    _ => {}
                }
                self.frames.drain(..9 + payload.len());
            } else if self.read().await? == 0 {
                bail!(ended());
            }
        }
    }

    /// Adds what arrives to the frames. A waiting client has no buffer: a million of them would keep
    /// gigabytes after one burst of events.
    async fn read(&mut self) -> io::Result<usize> {
        self.frames.shrink_to_fit();
        self.messages.shrink_to_fit();
        poll_fn(|context| {
            let mut bytes = [0; 4096];
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer))?;
            self.frames.extend_from_slice(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
        .await
    }
}
