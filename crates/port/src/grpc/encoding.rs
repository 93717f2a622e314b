//! Compression of a client's messages (`grpc-encoding`): none or gzip, as in grpc-go. Responses are never compressed;
//! the protocol allows that.

use std::io::Read as _;

use bytes::buf::Reader;
use bytes::{Buf as _, Bytes};
use flate2::bufread::MultiGzDecoder;
use http::HeaderMap;
use rpc::api::status::{Code, Status};

/// How the messages with a set compression flag are encoded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Encoding {
    /// Not at all: the flag must not be set.
    #[default]
    Identity,
    /// gzip (RFC 1952).
    Gzip,
}

static GRPC_ENCODING: http::HeaderName = http::HeaderName::from_static("grpc-encoding");

/// The first bytes of every gzip stream.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

impl Encoding {
    /// Parses the encoding in a call's headers.
    pub fn of(headers: &HeaderMap) -> Result<Self, Status> {
        match headers.get(&GRPC_ENCODING).map(http::HeaderValue::as_bytes) {
            None | Some(b"" | b"identity") => Ok(Self::Identity),
            Some(b"gzip") => Ok(Self::Gzip),
            Some(other) => Err(Status::new(
                Code::Unimplemented,
                format!(
                    "grpc: Decompressor is not installed for grpc-encoding {:?}",
                    String::from_utf8_lossy(other)
                ),
            )),
        }
    }

    /// Starts to decompress a message, which must not be longer than `bytes_max`.
    pub fn decompress(self, compressed: Bytes, bytes_max: usize) -> Result<Decompression, Status> {
        if self == Self::Identity {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::fixed(Code::Internal, text));
        }
        if !compressed.starts_with(&GZIP_MAGIC) {
            let text = "grpc: failed to decompress the message: gzip: invalid header";
            return Err(Status::fixed(Code::Internal, text));
        }
        let compressed_len = compressed.len();
        let decoder = MultiGzDecoder::new(compressed.reader());
        Ok(Decompression { decoder, compressed_len, message: Vec::new(), bytes_max })
    }
}

/// A message that is being decompressed.
#[derive(Debug)]
pub struct Decompression {
    decoder: MultiGzDecoder<Reader<Bytes>>,
    compressed_len: usize,
    message: Vec<u8>,
    bytes_max: usize,
}

/// Bytes that are decompressed at once, in about a tenth of a millisecond.
const STEP_BYTES: usize = 64 << 10;

impl Decompression {
    /// Decompresses the next part. Returns the message when it is complete, or an error as soon as it is too long.
    pub fn step(&mut self) -> Result<Option<Bytes>, Status> {
        let mut piece = (&mut self.decoder).take(STEP_BYTES as u64);
        let read = piece.read_to_end(&mut self.message).map_err(|error| {
            let text = format!("grpc: failed to read decompressed data: {error}");
            Status::new(Code::Internal, text)
        })?;
        let max = self.bytes_max;
        if self.message.len() > max {
            let text = format!("grpc: received message after decompression larger than max {max}");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        let is_complete = read < STEP_BYTES;
        Ok(is_complete.then(|| std::mem::take(&mut self.message).into()))
    }

    /// Returns the bytes that it holds in memory.
    pub fn memory_bytes(&self) -> usize {
        self.compressed_len + self.message.capacity()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).expect("a vector takes all");
        encoder.finish().expect("a vector takes all")
    }

    fn decode(encoding: Encoding, compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
        let mut message = encoding.decompress(Bytes::copy_from_slice(compressed), bytes_max)?;
        loop {
            if let Some(message) = message.step()? {
                return Ok(message);
            }
        }
    }

    #[test]
    fn gzip_is_taken_apart_up_to_the_bound() {
        let message = vec![7; 100_000];
        let compressed = gzip(&message);
        assert_eq!(decode(Encoding::Gzip, &compressed, 100_000), Ok(message.into()));
        let refused = decode(Encoding::Gzip, &compressed, 99_999).expect_err("too large");
        assert_eq!(refused.code, Code::ResourceExhausted);
        let text = "grpc: received message after decompression larger than max 99999";
        assert_eq!(refused.message, text);
        let both = [gzip(b"a"), gzip(b"b")].concat();
        assert_eq!(decode(Encoding::Gzip, &both, 2), Ok(Bytes::from("ab")), "as Go's reader");
    }

    #[test]
    fn invalid_gzip_is_refused() {
        let whole = gzip(b"some message");
        let cut = (1..whole.len()).map(|len| &whole[..len]);
        for broken in cut.chain([&b""[..], b"plain", &[whole.clone(), vec![1]].concat()]) {
            let refused = decode(Encoding::Gzip, broken, 1000).expect_err("broken");
            assert_eq!(refused.code, Code::Internal, "{broken:?}");
        }
        let refused = decode(Encoding::Identity, &whole, 1000).expect_err("not announced");
        assert_eq!(refused.code, Code::Internal);
    }
}
