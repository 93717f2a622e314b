//! The resolver against name servers on the loopback address.

use std::time::Duration;

use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{self, Name, RData, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

use super::*;

/// The response code and records for a name and type, or `None` for silence.
type Zone = fn(&str, RecordType) -> Option<(ResponseCode, Vec<RData>)>;

fn srv_data(port: u16, target: &str) -> RData {
    let labels = target.split('.').map(str::as_bytes);
    RData::SRV(SRV::new(0, 0, port, Name::from_labels(labels).unwrap()))
}

fn srv(port: u16, target: &str) -> Srv {
    Srv { priority: 0, port, target: target.to_owned() }
}

fn response(id: u16, query: &Query, zone: Zone) -> Option<Message> {
    let (code, records) = zone(&query.name.to_ascii(), query.query_type)?;
    let mut response = Message::error_msg(id, OpCode::Query, code);
    response.add_query(query.clone());
    let records = records.into_iter();
    response.add_answers(records.map(|data| rr::Record::from_rdata(query.name.clone(), 5, data)));
    Some(response)
}

/// Serves `zone` over UDP, with noise before each response, and over TCP.
async fn server(zone: Zone) -> SocketAddr {
    let (tcp, udp) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
            break (tcp, udp);
        }
    };
    let address = tcp.local_addr().unwrap();
    let respond = move |bytes: &[u8]| {
        let asked = Message::from_vec(bytes).unwrap();
        response(asked.id, &asked.queries[0], zone)
    };
    tokio::spawn(async move {
        let mut bytes = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut bytes).await {
            let Some(mut reply) = respond(&bytes[..length]) else { continue };
            if reply.answers.len() > 20 {
                reply = reply.truncate();
            }
            udp.send_to(b"noise", from).await.unwrap();
            udp.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let mut bytes = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut bytes).await.unwrap();
            let Some(reply) = respond(&bytes) else { continue };
            let reply = reply.to_vec().unwrap();
            stream.write_u16(reply.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&reply).await.unwrap();
        }
    });
    address
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Zone`")]
fn example(name: &str, _kind: RecordType) -> Option<(ResponseCode, Vec<RData>)> {
    let records = match name.strip_prefix("_e._tcp.") {
        Some("few.example.") => vec![srv_data(2, "b"), srv_data(1, "a"), srv_data(3, "a/b")],
        Some("many.example.") => (0..100).map(|port| srv_data(port, "a")).collect(),
        Some("few.") => vec![srv_data(9, "outside")],
        Some("many.") => return Some((ResponseCode::ServFail, Vec::new())),
        _ => return Some((ResponseCode::NXDomain, Vec::new())),
    };
    Some((ResponseCode::NoError, records))
}

#[test]
fn the_systems_file_says_whom_to_ask() {
    let text = "# comment\nnameserver 10.0.0.1\nnameserver ::1 ; another\nnameserver what\n\
                search example.com sub.example.com\noptions timeout:1 new-option attempts:3 edns0\n";
    let found = Resolver::parse(text);
    assert_eq!(found.servers, ["10.0.0.1:53", "[::1]:53"].map(|text| text.parse().unwrap()));
    assert_eq!(found.search, ["example.com", "sub.example.com"]);
    assert_eq!((found.timeout, found.attempts), (Duration::from_secs(1), 3));
    assert_eq!(Resolver::parse("").servers, ["127.0.0.1:53".parse().unwrap()]);
}

#[test]
fn a_link_local_server_keeps_its_zone() {
    let servers = Resolver::parse("nameserver fe80::53%lo").servers;
    assert_eq!(servers, ["[fe80::53%1]:53".parse().unwrap()]);
}

#[tokio::test]
async fn a_stopped_server_is_not_waited_for() {
    // A socket that is connected elsewhere refuses datagrams, and keeps its port from other tests.
    let stopped = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    stopped.connect(stopped.local_addr().unwrap()).await.unwrap();
    let resolver = Resolver::new(vec![stopped.local_addr().unwrap()]);
    let error = resolver.srv("e", "example.").await.unwrap_err();
    assert!(error.to_string().ends_with("connection refused"), "{error}");
}

#[tokio::test]
async fn the_next_server_is_asked_after_silence_a_failure_or_a_referral() {
    let good = server(example).await;
    let bad: [Zone; 4] = [
        |_, _| None,
        |_, _| Some((ResponseCode::ServFail, Vec::new())),
        |_, _| Some((ResponseCode::Refused, Vec::new())),
        |_, _| Some((ResponseCode::NoError, Vec::new())),
    ];
    for zone in bad {
        let mut resolver = Resolver::new(vec![server(zone).await, good]);
        resolver.timeout = Duration::from_millis(1500);
        assert_eq!(resolver.srv("e", "few.example").await, Ok(vec![srv(1, "a"), srv(2, "b")]));
        let absent = resolver.srv("e", "example.org").await.unwrap_err();
        let text = format!("lookup _e._tcp.example.org on {good}: no such host");
        assert_eq!((absent.to_string(), absent.is_absent()), (text, true));
    }
    let mut alone = Resolver::new(vec![server(|_, _| None).await]);
    alone.timeout = Duration::from_millis(50);
    let failed = alone.srv("e", "example").await.unwrap_err();
    assert!(failed.to_string().ends_with("i/o timeout") && !failed.is_absent(), "{failed}");
}

#[tokio::test]
async fn search_domains_follow_ndots_and_go_on_after_a_failure() {
    let servers = vec![server(example).await];
    let with = |options: &str| {
        let mut resolver = Resolver::parse(&format!("search other example\noptions {options}"));
        resolver.servers.clone_from(&servers);
        resolver
    };
    assert_eq!(with("ndots:1").srv("e", "few").await, Ok(vec![srv(9, "outside")]));
    assert_eq!(with("ndots:5").srv("e", "few.").await, Ok(vec![srv(9, "outside")]));
    assert_eq!(with("ndots:5 use-vc").srv("e", "few").await.unwrap().len(), 2);
    assert_eq!(with("ndots:1").srv("e", "many").await.unwrap().len(), 100);
    assert!(!with("ndots:1").srv("e", "many.").await.unwrap_err().is_absent());
}

#[tokio::test]
async fn one_family_is_enough_if_the_other_gets_no_answer() {
    const ADDRESS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(192, 0, 2, 1);
    let zone: Zone =
        |_, kind| (kind == RecordType::A).then(|| (ResponseCode::NoError, vec![ADDRESS.into()]));
    let resolver = Resolver::new(vec![server(zone).await]);
    assert_eq!(resolver.addresses("a_b.cluster.local").await, Ok(vec![ADDRESS.into()]));
}

#[test]
fn the_hosts_file_gives_names_and_addresses() {
    let file = "10.0.0.1\tm1.example.com. M1 # m2\r\n::1 m1\nno 10.0.0.1\n";
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let names = ["m1.example.com", "M1"].map(|name| HostName(name.to_owned()));
    assert_eq!(hosts::names_in(file, address("10.0.0.1")), names);
    assert_eq!(hosts::addresses_in(file, "m1."), ["10.0.0.1", "::1"].map(address));
    assert_eq!(hosts::addresses_in(file, "m2"), [] as [IpAddr; 0]);
    assert_eq!(hosts::addresses_in(file, "localhost"), ["127.0.0.1", "::1"].map(address));
}

#[tokio::test]
async fn the_lookup_for_macos_asks_the_c_library() {
    // Only the C library knows this short form, and it needs no name server.
    assert_eq!(shared::ask_c_library("127.1").await, Some(vec![IpAddr::from([127, 0, 0, 1])]));
}
