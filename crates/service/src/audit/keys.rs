//! The keys of a call, copied within bounds. Values are never looked at.

use bytes::Bytes;
use machine::{Reply, TxnReply};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RequestOp, TxnRequest};

use crate::records::prefix_end;

/// Longer keys and names are cut.
pub(super) const TEXT_BYTES_MAX: usize = 1024;
/// The memory for the keys of one call. Further ones are only counted.
const CALL_BYTES_MAX: usize = 256 << 10;

/// The ranges whose reads are recorded.
pub(super) struct Prefixes(Vec<(Bytes, Bytes)>);

impl Prefixes {
    pub(super) fn new(prefixes: &[String]) -> Self {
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
pub(super) struct Key {
    pub(super) access: Access,
    pub(super) start: Box<[u8]>,
    pub(super) range_end: Box<[u8]>,
    pub(super) lease: i64,
    pub(super) is_cut: bool,
    /// Whether it is written, or below one of the prefixes.
    pub(super) is_recorded: bool,
}

#[derive(Debug)]
enum Operation {
    Key(Key),
    Txn(Box<Txn>),
}

#[derive(Debug, Default)]
struct Txn {
    compares: Vec<Operation>,
    success: Vec<Operation>,
    failure: Vec<Operation>,
}

#[derive(Debug, Default)]
pub(super) struct Keys {
    root: Option<Operation>,
    bytes: usize,
    pub(super) omitted: usize,
    /// These two also cover the omitted keys.
    pub(super) has_write: bool,
    pub(super) has_recorded_read: bool,
}

impl Keys {
    pub(super) fn set(
        &mut self,
        reads: &Prefixes,
        access: Access,
        key: &[u8],
        range_end: &[u8],
        lease: i64,
    ) {
        self.root = self.key(reads, access, key, range_end, lease);
    }

    /// A read of a directory also counts for what is below it.
    pub(super) fn set_v2(&mut self, reads: &Prefixes, access: Access, path: &str) {
        self.set(reads, access, path.as_bytes(), b"", 0);
        if let (Access::Read, Some(Operation::Key(key))) = (access, &mut self.root) {
            let stored = v2_key(path.trim_end_matches('/'));
            key.is_recorded = reads.overlap(stored.as_bytes(), format!("{stored}\x01").as_bytes());
            self.has_recorded_read = key.is_recorded;
        }
    }

    pub(super) fn set_txn(&mut self, reads: &Prefixes, txn: &TxnRequest) {
        self.root = self.txn(reads, txn);
    }

    /// If these are the keys of a transaction, drops the branches that were not taken, and returns whether a put is left.
    pub(super) fn keep_executed(&mut self, reply: &Reply) -> Option<bool> {
        let (Some(Operation::Txn(txn)), Reply::Txn(reply)) = (&mut self.root, reply) else {
            return None;
        };
        Some(txn.keep_executed(reply))
    }

    pub(super) fn visit(&self, visit: &mut impl FnMut(&Key)) {
        if let Some(root) = &self.root {
            root.visit(visit);
        }
    }

    fn key(
        &mut self,
        reads: &Prefixes,
        access: Access,
        key: &[u8],
        range_end: &[u8],
        lease: i64,
    ) -> Option<Operation> {
        let is_recorded = access != Access::Read || reads.overlap(key, range_end);
        self.has_write |= access != Access::Read;
        self.has_recorded_read |= access == Access::Read && is_recorded;
        let is_cut = key.len().max(range_end.len()) > TEXT_BYTES_MAX;
        let [start, range_end] =
            [key, range_end].map(|bytes| &bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
        self.bytes += size_of::<Operation>() + start.len() + range_end.len();
        if self.bytes > CALL_BYTES_MAX {
            self.omitted += usize::from(is_recorded);
            return None;
        }
        Some(Operation::Key(Key {
            access,
            start: start.into(),
            range_end: range_end.into(),
            lease,
            is_cut,
            is_recorded,
        }))
    }

    /// Once an operation is omitted, all later ones are too. So each one that is kept has the index of its response.
    fn txn(&mut self, reads: &Prefixes, txn: &TxnRequest) -> Option<Operation> {
        self.bytes += size_of::<Operation>() + size_of::<Txn>();
        let fits = self.bytes <= CALL_BYTES_MAX;
        let [success, failure] = [&txn.success, &txn.failure]
            .map(|branch| branch.iter().filter_map(|it| self.operation(reads, it)).collect());
        let compares = txn
            .compare
            .iter()
            .filter_map(|it| self.key(reads, Access::Read, &it.key, &it.range_end, 0))
            .collect();
        fits.then(|| Operation::Txn(Box::new(Txn { compares, success, failure })))
    }

    fn operation(&mut self, reads: &Prefixes, operation: &RequestOp) -> Option<Operation> {
        match operation.request.as_ref()? {
            Request::RequestRange(it) => self.key(reads, Access::Read, &it.key, &it.range_end, 0),
            Request::RequestPut(it) => self.key(reads, Access::Put, &it.key, b"", it.lease),
            Request::RequestDeleteRange(it) => {
                self.key(reads, Access::Delete, &it.key, &it.range_end, 0)
            }
            Request::RequestTxn(nested) => self.txn(reads, nested),
        }
    }
}

impl Operation {
    fn visit(&self, visit: &mut impl FnMut(&Key)) {
        match self {
            Self::Key(key) => visit(key),
            Self::Txn(txn) => {
                for operation in txn.success.iter().chain(&txn.failure).chain(&txn.compares) {
                    operation.visit(visit);
                }
            }
        }
    }
}

impl Txn {
    fn keep_executed(&mut self, reply: &TxnReply) -> bool {
        if reply.succeeded {
            self.failure.clear()
        } else {
            self.success.clear()
        }
        let mut has_put = false;
        for (operation, (_, reply)) in
            self.success.iter_mut().chain(&mut self.failure).zip(&reply.responses)
        {
            has_put |= match (operation, reply) {
                (Operation::Txn(nested), Reply::Txn(reply)) => nested.keep_executed(reply),
                (operation, _) => {
                    matches!(operation, Operation::Key(Key { access: Access::Put, .. }))
                }
            };
        }
        has_put
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::write::txn::op;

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
        let (mut keys, mut kept) = (Keys::default(), 0);
        keys.set_txn(
            &Prefixes::new(&[]),
            &TxnRequest { success: vec![put; 1000], ..Default::default() },
        );
        keys.visit(&mut |key| kept += usize::from(key.is_cut));
        assert!((128..256).contains(&kept) && kept + keys.omitted == 1000, "{kept}");
    }
}
