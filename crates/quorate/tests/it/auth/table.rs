//! Every method, for every kind of caller, over gRPC and the JSON gateway.

use std::fmt;
use std::net::SocketAddr;

use Outcome::{Denied, InvalidToken, NoUser, Passed};
use lab::testing::auth::{Place, Token, signed};
use lab::testing::authority::{Authority, Pair};
use lab::testing::client::{Client, in_time};
use lab::testing::server::{binary, free_port};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use proto::authpb::permission::Type;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, WatchResponse};
use rcgen::ExtendedKeyUsagePurpose;
use rpc::api::method::Method;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::Request;

use super::raw;

/// A lease whose keys begin with `k`.
const LEASE: i64 = 7;

/// What authentication did to a request. One that passed may have failed for another reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Passed,
    NoUser,
    InvalidToken,
    Denied,
}

/// The outcomes without a token, with a forged one, for a user without rights, for one who may do everything with keys
/// that begin with `k`, for `root`, and for the last but one with a certificate instead of a token.
type Row = [Outcome; 6];

/// The places of `root` and of the certificate in a row.
const ROOT: usize = 4;
const CERTIFICATE: usize = 5;

const ANYONE: Row = [Passed; 6];
/// A token is not needed, but has to be valid.
const VALID: Row = [Passed, InvalidToken, Passed, Passed, Passed, Passed];
const USERS: Row = [NoUser, InvalidToken, Passed, Passed, Passed, Passed];
const RIGHTS: Row = [NoUser, InvalidToken, Denied, Passed, Passed, Passed];
const ADMINISTRATORS: Row = [NoUser, InvalidToken, Denied, Denied, Passed, Denied];

impl Outcome {
    fn of(error: &str) -> Self {
        let texts = [
            ("user name is empty", NoUser),
            ("invalid auth token", InvalidToken),
            ("permission denied", Denied),
        ];
        texts
            .into_iter()
            .find_map(|(text, it)| error.contains(text).then_some(it))
            .unwrap_or(Passed)
    }
}

/// Returns who may call a method, its path in the gateway, and a request. A new method needs a line here.
#[expect(clippy::too_many_lines, reason = "one line for each method")]
fn expected(method: Method) -> (Row, &'static str, &'static str) {
    // In base64, a3== is the key `k`.
    match method {
        Method::Range => (RIGHTS, "kv/range", r#"{"key":"aw=="}"#),
        Method::RangeStream => (RIGHTS, "", r#"{"key":"aw=="}"#),
        Method::Put => (RIGHTS, "kv/put", r#"{"key":"aw==","lease":7}"#),
        Method::DeleteRange => (RIGHTS, "kv/deleterange", r#"{"key":"azE="}"#),
        Method::Txn => (
            RIGHTS,
            "kv/txn",
            r#"{"compare":[{"key":"aw=="}],"success":[{"requestRange":{"key":"aw=="}}]}"#,
        ),
        Method::Compact => (ADMINISTRATORS, "kv/compaction", r#"{"revision":1}"#),
        Method::Watch => (RIGHTS, "watch", r#"{"createRequest":{"key":"aw=="}}"#),
        Method::LeaseGrant => (USERS, "lease/grant", r#"{"TTL":600}"#),
        Method::LeaseRevoke => (USERS, "lease/revoke", r#"{"ID":99}"#),
        Method::LeaseKeepAlive => (RIGHTS, "lease/keepalive", r#"{"ID":7}"#),
        Method::LeaseTimeToLive => (RIGHTS, "lease/timetolive", r#"{"ID":7,"keys":true}"#),
        Method::LeaseLeases => (RIGHTS, "lease/leases", "{}"),
        Method::MemberAdd => (
            ADMINISTRATORS,
            "cluster/member/add",
            r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#,
        ),
        Method::MemberRemove => (ADMINISTRATORS, "cluster/member/remove", r#"{"ID":1}"#),
        Method::MemberUpdate => (
            ADMINISTRATORS,
            "cluster/member/update",
            r#"{"ID":1,"peerURLs":["http://127.0.0.1:1"]}"#,
        ),
        Method::MemberList => (USERS, "cluster/member/list", "{}"),
        Method::MemberPromote => (ADMINISTRATORS, "cluster/member/promote", r#"{"ID":1}"#),
        Method::MemberAddPromoting => {
            (ADMINISTRATORS, "", r#"{"peerURLs":["http://127.0.0.1:2"]}"#)
        }
        Method::LeaseRevokeEmpty => (ADMINISTRATORS, "", r#"{"ID":99}"#),
        Method::MemberReplace => (ADMINISTRATORS, "", r#"{"ID":1}"#),
        // They take a password or a certificate, and no token.
        Method::StandbyStatus
        | Method::StandbyDetach
        | Method::StandbyPromote
        | Method::StandbyCancel => ([NoUser, NoUser, NoUser, NoUser, NoUser, Denied], "", "{}"),
        Method::Alarm => (ADMINISTRATORS, "maintenance/alarm", r#"{"action":"DEACTIVATE"}"#),
        Method::StatusOf => (USERS, "maintenance/status", "{}"),
        Method::Defragment => (ADMINISTRATORS, "maintenance/defragment", "{}"),
        Method::Hash => (ADMINISTRATORS, "maintenance/hash", "{}"),
        Method::HashKv => (ADMINISTRATORS, "maintenance/hashkv", "{}"),
        Method::Snapshot => (ADMINISTRATORS, "maintenance/snapshot", "{}"),
        Method::MoveLeader => {
            (ADMINISTRATORS, "maintenance/transfer-leadership", r#"{"targetID":1}"#)
        }
        Method::Downgrade => (ADMINISTRATORS, "maintenance/downgrade", r#"{"version":"3.6"}"#),
        Method::AuthEnable => (ADMINISTRATORS, "auth/enable", "{}"),
        Method::AuthDisable => (ADMINISTRATORS, "auth/disable", "{}"),
        Method::AuthStatus => (VALID, "auth/status", "{}"),
        Method::Authenticate => {
            (ANYONE, "auth/authenticate", r#"{"name":"rich","password":"secret"}"#)
        }
        Method::UserAdd => {
            (ADMINISTRATORS, "auth/user/add", r#"{"name":"poor","password":"secret"}"#)
        }
        // The user itself may ask, too.
        Method::UserGet => (RIGHTS, "auth/user/get", r#"{"name":"rich"}"#),
        Method::UserList => (ADMINISTRATORS, "auth/user/list", "{}"),
        Method::UserDelete => (ADMINISTRATORS, "auth/user/delete", r#"{"name":"nobody"}"#),
        Method::UserChangePassword => {
            (ADMINISTRATORS, "auth/user/changepw", r#"{"name":"nobody","password":"secret"}"#)
        }
        Method::UserGrantRole => {
            (ADMINISTRATORS, "auth/user/grant", r#"{"user":"nobody","role":"rich"}"#)
        }
        Method::UserRevokeRole => {
            (ADMINISTRATORS, "auth/user/revoke", r#"{"name":"nobody","role":"rich"}"#)
        }
        Method::RoleAdd => (ADMINISTRATORS, "auth/role/add", r#"{"name":"rich"}"#),
        // And who has the role.
        Method::RoleGet => (RIGHTS, "auth/role/get", r#"{"role":"rich"}"#),
        Method::RoleList => (ADMINISTRATORS, "auth/role/list", "{}"),
        Method::RoleDelete => (ADMINISTRATORS, "auth/role/delete", r#"{"role":"none"}"#),
        Method::RoleGrantPermission => {
            (ADMINISTRATORS, "auth/role/grant", r#"{"name":"none","perm":{"key":"aw=="}}"#)
        }
        Method::RoleRevokePermission => {
            (ADMINISTRATORS, "auth/role/revoke", r#"{"role":"none","key":"aw=="}"#)
        }
        Method::Lock => (RIGHTS, "lock/lock", r#"{"name":"a2w=","lease":7}"#),
        Method::Unlock => (RIGHTS, "lock/unlock", r#"{"key":"a2w="}"#),
        Method::Campaign => {
            (RIGHTS, "election/campaign", r#"{"name":"a2U=","lease":7,"value":"MQ=="}"#)
        }
        Method::Proclaim => {
            (RIGHTS, "election/proclaim", r#"{"leader":{"name":"a2U=","key":"a2U=","rev":9}}"#)
        }
        Method::Leader => (RIGHTS, "election/leader", r#"{"name":"a2U="}"#),
        Method::Observe => (RIGHTS, "election/observe", r#"{"name":"a2U="}"#),
        Method::Resign => {
            (RIGHTS, "election/resign", r#"{"leader":{"name":"a2U=","key":"a2U=","rev":9}}"#)
        }
        Method::HealthCheck | Method::HealthList | Method::HealthWatch => (ANYONE, "", "{}"),
        Method::InspectUsage
        | Method::InspectLoad
        | Method::InspectRequests
        | Method::InspectWatchers
        | Method::InspectTimes
        | Method::InspectInfo
        | Method::InspectPrefixes => (ADMINISTRATORS, "", "{}"),
    }
}

/// How a caller shows who it is.
enum Credentials {
    None,
    Token(Token),
    Certificate,
}

struct Callers {
    place: Place,
    descriptors: DescriptorPool,
    all: [Credentials; 6],
    authority: Authority,
    /// Where clients need certificates.
    secure: SocketAddr,
    certificate: Pair,
}

impl Callers {
    async fn over_tls(&self, protocol: &str) -> Box<TlsStream<TcpStream>> {
        let protocols = &[protocol];
        let connecting = self.authority.connect(self.secure, Some(&self.certificate), protocols);
        connecting.await.expect("a handshake")
    }

    async fn over_grpc(&self, method: Method, caller: &Credentials, json: &str) -> Outcome {
        let service = self.descriptors.get_service_by_name(method.service()).expect("it is known");
        let input = service.methods().find(|each| each.name() == method.name()).expect("known");
        let mut json = serde_json::Deserializer::from_str(json);
        let message = DynamicMessage::deserialize(input.input(), &mut json).expect("a request");
        let message = message.encode_to_vec();
        let (channel, request) = match caller {
            Credentials::None => (self.place.client.channel(), Request::new(message)),
            Credentials::Token(token) => (self.place.client.channel(), signed(token, message)),
            Credentials::Certificate => {
                let client = Client::over_tls(self.over_tls("h2").await).await;
                (client.channel(), Request::new(message))
            }
        };
        let answer = raw::first_answer(channel, method.path(), request);
        match in_time(method.path(), answer).await {
            Err(status) => Outcome::of(status.message()),
            Ok(Some(message)) if method == Method::Watch => {
                let answer = WatchResponse::decode(&message[..]).expect("a response");
                Outcome::of(&answer.cancel_reason)
            }
            Ok(_) => Passed,
        }
    }

    async fn over_gateway(&self, path: &str, caller: &Credentials, json: &str) -> Outcome {
        if matches!(caller, Credentials::Certificate) {
            return Self::posted(self.over_tls("http/1.1").await, path, "", json).await;
        }
        let stream = TcpStream::connect(self.place.server.address()).await.expect("it listens");
        let token = match caller {
            Credentials::Token(token) => {
                format!("Authorization: {}\r\n", token.to_str().expect("letters"))
            }
            _ => String::new(),
        };
        Self::posted(stream, path, &token, json).await
    }

    async fn posted(
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        path: &str,
        token: &str,
        json: &str,
    ) -> Outcome {
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{token}Content-Length: {}\r\n\r\n{json}",
            json.len()
        );
        stream.write_all(request.as_bytes()).await.expect("it reads");
        // A stream may never end: its first line is enough.
        let mut answer = Vec::new();
        while !has_line(&answer)
            && in_time(path, stream.read_buf(&mut answer)).await.expect("it answers") > 0
        {}
        let answer = String::from_utf8_lossy(&answer);
        if !answer.starts_with("HTTP/1.1 200") {
            // As in etcd, an error of a stream has the same form before and after its first message.
            let streams = ["watch", "lease/keepalive", "maintenance/snapshot", "election/observe"];
            assert_eq!(
                answer.contains(r#"{"error":{"code":"#),
                streams.contains(&path),
                "{answer}"
            );
        }
        Outcome::of(&answer)
    }
}

/// Returns whether the body of a response has a complete line.
fn has_line(answer: &[u8]) -> bool {
    let text = String::from_utf8_lossy(answer);
    text.split_once("\r\n\r\n").is_some_and(|(_, body)| body.ends_with("\n\r\n"))
}

struct Difference {
    method: Method,
    way: &'static str,
    found: Row,
    expected: Row,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, way, found, expected } = self;
        writeln!(f, "{} over {way}: {found:?}, expected {expected:?}", method.path())
    }
}

/// CVE-2026-33413 (GHSA-q8m4-xhhv-38mg): some methods could be called without a user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_is_served_to_those_who_may_call_it() {
    let authority = Authority::new();
    let secure = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let plain = format!("http://127.0.0.1:{}", free_port());
    let setup = authority.setup(true).client_url(&plain);
    let setup = setup.flag(format!("--listen-client-urls={plain},https://{secure}"));
    let place = Place::enable(setup.start()).await;
    let poor = place.add_user("poor", &[]).await;
    let rich = place.add_user("rich", &[(Type::Readwrite, "k", "l")]).await;
    let grant = LeaseGrantRequest { id: LEASE, ttl: 6000 };
    place.client.lease().lease_grant(signed(&place.root, grant)).await.expect("it is new");
    let put = PutRequest { key: "k".into(), lease: LEASE, ..PutRequest::default() };
    place.client.kv().put(signed(&place.root, put)).await.expect("root may write");
    let forged = Token::from_static("abcdefghijklmnop.7");
    let root = place.root.clone();
    let [forged, poor, rich, root] = [forged, poor, rich, root].map(Credentials::Token);
    let all = [Credentials::None, forged, poor, rich, root, Credentials::Certificate];
    let descriptors = DescriptorPool::decode(proto::DESCRIPTORS).expect("they are valid");
    let certificate = authority.sign("rich", ExtendedKeyUsagePurpose::ClientAuth);
    let callers = Callers { place, descriptors, all, authority, secure, certificate };

    // Its gateway takes no user from a client's certificate, and it ends a refused `Observe` without an error
    // (`docs/internals/differences.md`).
    let is_etcd = binary().ends_with("etcd");
    let mut differences = Vec::new();
    for &method in
        Method::ALL.iter().filter(|method| !(is_etcd && method.service().starts_with("quoratepb.")))
    {
        let (expected, path, json) = expected(method);
        let expected = if is_etcd && method == Method::Observe { [Passed; 6] } else { expected };
        for way in ["gRPC", "the gateway"] {
            if way != "gRPC" && path.is_empty() {
                continue;
            }
            let mut found = [Passed; 6];
            for (number, (found, caller)) in found.iter_mut().zip(&callers.all).enumerate() {
                *found = match way {
                    // It would end the test.
                    _ if method == Method::AuthDisable && number == ROOT => Passed,
                    "the gateway" if is_etcd && number == CERTIFICATE => expected[CERTIFICATE],
                    "gRPC" => callers.over_grpc(method, caller, json).await,
                    _ => callers.over_gateway(path, caller, json).await,
                };
            }
            if found != expected {
                differences.push(Difference { method, way, found, expected }.to_string());
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.concat());
}
