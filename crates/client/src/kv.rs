//! Keys: reads, writes, transactions, compaction.

use bytes::Bytes;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use tonic::Streaming;

use crate::call::{Retry, calls};
use crate::client::Leader;
use crate::{Client, Error};

/// Returns the end of the range of keys with `prefix`: the lowest key above them, or `\0`, which means no end.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(b"\0")
}

calls! {
    "KV";
    /// Writes one key.
    put(PutRequest) -> PutResponse, "Put", NeverSent;
    /// Deletes keys.
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse, "DeleteRange", NeverSent;
    /// Runs a transaction.
    txn(TxnRequest) -> TxnResponse, "Txn", NeverSent;
    /// Compacts history below a revision.
    compact(CompactionRequest) -> CompactionResponse, "Compact", NeverSent;
}

impl Client {
    /// Reads keys.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.call(Retry::of_read(!request.serializable), "/etcdserverpb.KV/Range", request).await
    }

    /// Reads keys as a stream and joins the parts to one response.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let (path, request) = ("/etcdserverpb.KV/RangeStream", &request);
        let read = |link| async move {
            let request = tokio_stream::once(request.clone());
            let mut parts: Streaming<RangeStreamResponse> =
                self.stream(&link, path, request, Leader::Optional).await?;
            let mut whole = RangeResponse::default();
            while let Some(part) = parts.message().await? {
                let Some(part) = part.range_response else { continue };
                if part.header.is_some() {
                    whole.header = part.header;
                }
                whole.kvs.extend(part.kvs);
                whole.more |= part.more;
                if part.count != 0 {
                    whole.count = part.count;
                }
            }
            Ok(whole)
        };
        self.attempt(Retry::of_read(!request.serializable), path, read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_the_next_key_that_lacks_it() {
        assert_eq!(prefix_end(b"foo"), "fop");
        assert_eq!(prefix_end(b"a\xff"), "b");
        assert_eq!(prefix_end(b"\xff\xff"), "\0");
        assert_eq!(prefix_end(b""), "\0");
    }
}
