//! Single queries and responses. The resolver does not use these; they stay for programs that do.

#![expect(deprecated, reason = "the items refer to each other")]

use std::collections::BTreeSet;

use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, Restrict};

use super::resolver::{host_name_of, srv_of};
use super::{Failure, HostName, Srv};

/// A kind of record.
#[deprecated(note = "use `Resolver`")]
pub trait Record: Ord {
    /// Its number.
    const TYPE: u16;

    /// Decodes the data at `begin` in a response. Returns `None` if it is malformed, and `Some(None)` if it has no valid
    /// host name.
    fn read(response: &[u8], begin: usize, length: usize) -> Option<Option<Self>>
    where
        Self: Sized;
}

impl Record for Srv {
    const TYPE: u16 = 33;

    fn read(response: &[u8], begin: usize, length: usize) -> Option<Option<Self>> {
        Some(srv_of(&data(response, begin, length, RecordType::SRV)?))
    }
}

impl Record for HostName {
    const TYPE: u16 = 12;

    fn read(response: &[u8], begin: usize, length: usize) -> Option<Option<Self>> {
        Some(host_name_of(&data(response, begin, length, RecordType::PTR)?))
    }
}

fn data(response: &[u8], begin: usize, length: usize, kind: RecordType) -> Option<RData> {
    let mut decoder = BinDecoder::new(response.get(..begin.checked_add(length)?)?);
    decoder.read_slice(begin).ok()?;
    RData::read(&mut decoder, kind, Restrict::new(length.try_into().ok()?)).ok()
}

/// An encoded query.
#[deprecated(note = "use `Resolver`")]
#[derive(Debug)]
pub struct Question {
    id: u16,
    query: Query,
}

/// The content of a response.
#[deprecated(note = "use `Resolver`")]
#[derive(Debug, PartialEq, Eq)]
pub enum Answer<R> {
    /// The records.
    Records(Vec<R>),
    /// The response was truncated.
    Truncated,
    /// No records, or an error of the server.
    Refused(Failure),
}

impl Question {
    /// Creates a query for the records of `name` with the type `kind`. Returns `None` if the name is invalid.
    pub fn new(name: &str, kind: u16) -> Option<Self> {
        Self::with_id(name, kind, Message::query().id)
    }

    /// Like [`Question::new`], with a given id.
    pub fn with_id(name: &str, kind: u16, id: u16) -> Option<Self> {
        let name = Name::from_labels(name.trim_end_matches('.').split('.').map(str::as_bytes));
        Some(Self { id, query: Query::query(name.ok()?, kind.into()) })
    }

    /// Parses a response. Returns `None` if it does not belong to this query.
    pub fn read<R: Record>(&self, answer: &[u8]) -> Option<Answer<R>> {
        let mut decoder = BinDecoder::new(answer);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        let is_response = metadata.id == self.id && metadata.message_type == MessageType::Response;
        if !is_response || counts.queries != 1 || Query::read(&mut decoder).ok()? != self.query {
            return None;
        }
        let records = records(answer, decoder, counts.answers);
        Some(match (metadata.response_code, records) {
            _ if metadata.truncation => Answer::Truncated,
            (ResponseCode::NoError, Some(records)) if !records.is_empty() => {
                Answer::Records(records.into_iter().collect())
            }
            (ResponseCode::NoError, Some(_)) | (ResponseCode::NXDomain, _) => {
                Answer::Refused(Failure::NoSuchHost)
            }
            _ => Answer::Refused(Failure::Misbehaving),
        })
    }
}

fn records<R: Record>(answer: &[u8], mut rest: BinDecoder<'_>, count: u16) -> Option<BTreeSet<R>> {
    let mut records = BTreeSet::new();
    for _ in 0..count {
        Name::read(&mut rest).ok()?;
        let mut field = || Some(rest.read_u16().ok()?.unverified());
        let (kind, class, _ttl, length) = (field()?, field()?, (field()?, field()?), field()?);
        let begin = rest.index();
        rest.read_slice(length.into()).ok()?;
        if kind == R::TYPE && DNSClass::from(class) == DNSClass::IN {
            records.extend(R::read(answer, begin, length.into())?);
        }
    }
    Some(records)
}
