//! The keys of a call, copied within bounds. Values are never looked at.

use bytes::Bytes;
use machine::Reply;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RequestOp, TxnRequest};

use crate::requests::prefix_end;

/// Longer keys and names are cut.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;
/// Keys in the line of a call that has had no effect. Anybody can cause such lines.
pub(crate) const REFUSED_KEYS_MAX: usize = 8;
/// The memory for the keys of one call. Further ones are only counted.
pub(crate) const CALL_BYTES_MAX: usize = 256 << 10;

/// The ranges whose reads are recorded.
pub(crate) struct Prefixes(Vec<(Bytes, Bytes)>);

impl Prefixes {
    pub(crate) fn new(prefixes: &[String]) -> Self {
        let mut ranges = Vec::new();
        for prefix in prefixes {
            let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
            for start in [prefix.to_owned(), v2_key(prefix)].map(Bytes::from) {
                let end =
                    if start.is_empty() { Bytes::from_static(b"\0") } else { prefix_end(&start) };
                ranges.push((start, end));
            }
        }
        Self(ranges)
    }

    fn overlap(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.0.iter().any(|(start, end)| {
            let reaches_start = *key >= **start || range_end == b"\0" || *range_end > **start;
            reaches_start && (end == "\0" || *key < **end)
        })
    }
}

/// Returns at most `bytes_max` bytes. Text is cut between characters, so that it stays text.
pub(crate) fn cut(bytes: &[u8], bytes_max: usize) -> &[u8] {
    if bytes.len() <= bytes_max {
        return bytes;
    }
    match str::from_utf8(&bytes[..bytes_max]) {
        Err(error) if error.error_len().is_none() => &bytes[..error.valid_up_to()],
        _ => &bytes[..bytes_max],
    }
}

/// Returns the key under which the v2 API stores a path.
fn v2_key(path: &str) -> String {
    format!("\0v2n{}", path.replace('/', "\0"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Put,
    Delete,
}

#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) access: Access,
    pub(crate) start: Box<[u8]>,
    pub(crate) range_end: Box<[u8]>,
    pub(crate) lease: i64,
    pub(crate) is_cut: bool,
    /// Whether it is written, or below one of the prefixes.
    pub(crate) is_recorded: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(crate) kept: Vec<Key>,
    bytes: usize,
    pub(crate) omitted: usize,
    /// These two also cover the omitted keys.
    pub(crate) has_write: bool,
    pub(crate) has_recorded_read: bool,
    /// Whether the call is a transaction, whose reply says which of the keys it has used.
    pub(crate) is_txn: bool,
}

impl Keys {
    pub(crate) fn add(
        &mut self,
        reads: &Prefixes,
        access: Access,
        key: &[u8],
        range_end: &[u8],
        lease: i64,
    ) {
        let is_recorded = access != Access::Read || reads.overlap(key, range_end);
        self.has_write |= access != Access::Read;
        self.has_recorded_read |= access == Access::Read && is_recorded;
        // Other reads appear only in the line of a denial, and must not displace what is recorded.
        if !is_recorded && self.kept.len() >= REFUSED_KEYS_MAX {
            return;
        }
        let is_cut = key.len().max(range_end.len()) > TEXT_BYTES_MAX;
        let [start, range_end] = [key, range_end].map(|bytes| cut(bytes, TEXT_BYTES_MAX));
        self.bytes += size_of::<Key>() + start.len() + range_end.len();
        if self.bytes > CALL_BYTES_MAX {
            self.omitted += 1;
            return;
        }
        let (start, range_end) = (start.into(), range_end.into());
        self.kept.push(Key { access, start, range_end, lease, is_cut, is_recorded });
    }

    /// A read of a directory also counts for what is below it.
    pub(crate) fn set_v2(&mut self, reads: &Prefixes, access: Access, path: &str) {
        self.kept.clear();
        self.add(reads, access, path.as_bytes(), b"", 0);
        if let (Access::Read, [key]) = (access, &mut self.kept[..]) {
            let stored = v2_key(path.trim_end_matches('/'));
            key.is_recorded = reads.overlap(stored.as_bytes(), format!("{stored}\x01").as_bytes());
            self.has_recorded_read = key.is_recorded;
        }
    }

    /// Takes the keys that a transaction has executed, or without its `reply` those of both branches.
    pub(crate) fn set_txn(&mut self, reads: &Prefixes, txn: &TxnRequest, reply: Option<&Reply>) {
        *self = Self { has_write: self.has_write, is_txn: true, ..Self::default() };
        self.add_txn(reads, txn, reply);
    }

    fn add_txn(&mut self, reads: &Prefixes, txn: &TxnRequest, reply: Option<&Reply>) {
        if let Some(Reply::Txn(reply)) = reply {
            let branch = if reply.succeeded { &txn.success } else { &txn.failure };
            for (operation, (_, reply)) in requests(branch).zip(&reply.responses) {
                self.add_operation(reads, operation, Some(reply));
            }
        } else {
            for operation in requests(&txn.success).chain(requests(&txn.failure)) {
                self.add_operation(reads, operation, None);
            }
        }
        for compare in &txn.compare {
            self.add(reads, Access::Read, &compare.key, &compare.range_end, 0);
        }
    }

    fn add_operation(&mut self, reads: &Prefixes, operation: &Request, reply: Option<&Reply>) {
        match operation {
            Request::RequestRange(it) => self.add(reads, Access::Read, &it.key, &it.range_end, 0),
            Request::RequestPut(it) => self.add(reads, Access::Put, &it.key, b"", it.lease),
            Request::RequestDeleteRange(it) => {
                self.add(reads, Access::Delete, &it.key, &it.range_end, 0)
            }
            Request::RequestTxn(nested) => self.add_txn(reads, nested, reply),
        }
    }
}

fn requests(branch: &[RequestOp]) -> impl Iterator<Item = &Request> {
    branch.iter().filter_map(|operation| operation.request.as_ref())
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::requests::op;

    #[test]
    fn a_read_is_recorded_if_it_can_reach_a_prefix() {
        let reads = Prefixes::new(&["/a/".to_owned()]);
        for (key, end, expected) in [
            ("/a/", "", true),
            ("/a", "", false),
            ("/a0", "\0", false),
            ("\0", "\0", true),
            ("/", "/a/", false),
            ("/", "/a/\0", true),
            ("\0v2n\0a\0b", "", true),
        ] {
            assert_eq!(reads.overlap(key.as_bytes(), end.as_bytes()), expected, "{key:?} {end:?}");
        }
        for (path, expected) in [("/", true), ("/a", true), ("/a/b", true), ("/ab", false)] {
            let mut keys = Keys::default();
            keys.set_v2(&reads, Access::Read, path);
            assert_eq!(keys.has_recorded_read, expected, "{path}");
        }
        assert!(Prefixes::new(&["*".to_owned()]).overlap(b"\xff", b""));
    }

    #[test]
    fn keys_beyond_the_bound_are_counted() {
        let put = op(Request::RequestPut(PutRequest {
            key: vec![b'k'; 5000].into(),
            ..Default::default()
        }));
        let mut keys = Keys::default();
        keys.set_txn(
            &Prefixes::new(&[]),
            &TxnRequest { success: vec![put; 1000], ..Default::default() },
            None,
        );
        let kept = keys.kept.iter().filter(|key| key.is_cut).count();
        assert!((128..256).contains(&kept) && kept + keys.omitted == 1000, "{kept}");
    }
}
