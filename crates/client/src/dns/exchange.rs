//! One query to one name server.
//!
//! hickory's client is not used: its sockets are not connected, so a stopped server looks like a slow one, and it has no
//! place for the zone of a link-local address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Header, Message, MessageType, Query};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

/// Responses over UDP have at most 512 bytes, but some servers send more.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// Returns the server's response, over TCP if it does not fit a datagram. Has no timeout.
pub(super) async fn exchange(
    server: SocketAddr,
    query: Query,
    is_tcp_only: bool,
) -> io::Result<Message> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(query);
    let encoded = request.to_vec().map_err(invalid)?;
    if !is_tcp_only {
        let any = if server.is_ipv4() {
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))
        } else {
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        socket.send(&encoded).await?;
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let len = socket.recv(&mut bytes).await?;
            match header_for(&request, &bytes[..len]) {
                Some(header) if header.metadata.truncation => break,
                Some(_) => return Message::from_vec(&bytes[..len]).map_err(invalid),
                None => {}
            }
        }
    }
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(encoded.len()).map_err(invalid)?;
    stream.write_all(&[&len.to_be_bytes(), &encoded[..]].concat()).await?;
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    header_for(&request, &bytes).ok_or_else(|| invalid("a response to another query"))?;
    Message::from_vec(&bytes).map_err(invalid)
}

/// Returns the header of `bytes` if they respond to `request`. The rest of a truncated response may be malformed.
fn header_for(request: &Message, bytes: &[u8]) -> Option<Header> {
    let mut decoder = BinDecoder::new(bytes);
    let header = Header::read(&mut decoder).ok()?;
    let is_response = header.metadata.id == request.metadata.id
        && header.metadata.message_type == MessageType::Response
        && request.queries.first() == Query::read(&mut decoder).ok().as_ref();
    is_response.then_some(header)
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
