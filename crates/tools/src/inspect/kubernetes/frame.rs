//! The frame of an object that the API server has compressed (KEP-6264): a mark, the algorithm, a CRC-32C, the original length,
//! and DEFLATE.

use std::borrow::Cow;
use std::io::Read as _;

use prost::encoding::decode_varint;

/// What frames of all algorithms begin with.
pub(super) const MARK: &[u8] = b"\0k8s";
const DEFLATE: &[u8] = b"\0k8s\x01";
/// The API server takes requests of up to 3 MiB.
const INFLATED_BYTES_MAX: u64 = 16 << 20;

/// Returns the content of an intact frame, and any other value as it is.
pub fn inflated(value: &[u8]) -> Cow<'_, [u8]> {
    content(value).map_or(Cow::Borrowed(value), Cow::Owned)
}

fn content(frame: &[u8]) -> Option<Vec<u8>> {
    let (checksum, mut body) = frame.strip_prefix(DEFLATE)?.split_first_chunk::<4>()?;
    if crc32c::crc32c_append(crc32c::crc32c(DEFLATE), body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let length = decode_varint(&mut body).ok().filter(|length| *length <= INFLATED_BYTES_MAX)?;
    let mut content = Vec::new();
    flate2::bufread::DeflateDecoder::new(body).take(length + 1).read_to_end(&mut content).ok()?;
    (content.len() as u64 == length).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::super::Lifecycle;
    use super::*;
    use crate::inspect::name::Name;
    use crate::inspect::value::Secrets;

    fn frame(content: &[u8], length: usize) -> Vec<u8> {
        let mut body = Vec::new();
        prost::encoding::encode_varint(length as u64, &mut body);
        let mut deflated = flate2::read::DeflateEncoder::new(content, flate2::Compression::best());
        deflated.read_to_end(&mut body).unwrap();
        [DEFLATE, &crc32c::crc32c(&[DEFLATE, &body].concat()).to_le_bytes(), &body].concat()
    }

    #[test]
    fn a_compressed_object_is_read_and_a_compressed_secret_is_withheld() {
        for (kind, format) in [("Shop", "JSON"), ("Secret", "withheld")] {
            let metadata = r#"{"uid":"1","deletionTimestamp":"now"}"#;
            let object = format!(r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{metadata}}}"#);
            let value = frame(object.as_bytes(), object.len());
            let lifecycle = Lifecycle::of(b"a", &value).unwrap();
            assert_eq!((lifecycle.is_terminating, lifecycle.may_have_owner), (Some(true), false));
            let shown = Secrets::default().value(&Name("a".into()), &value);
            assert_eq!((&*shown.format, shown.editable), (format, None));
        }
    }

    #[test]
    fn an_object_that_cannot_be_read_may_have_an_owner() {
        let unreadable: [(&[u8], &[u8]); 5] = [
            (b"/other/a", &frame(b"longer than it says", 3)),
            (b"/other/a", &frame(b"{}", 1 << 40)),
            (b"/other/a", b"\0k8s\x02 another algorithm"),
            (b"/other/a", b"\xd9\xd9\xf7\xa1JapiVersionBv1"),
            (b"/registry/pods/a/b", b"\xfe a later encoding"),
        ];
        for (key, value) in unreadable {
            let lifecycle = Lifecycle::of(key, value).unwrap();
            assert_eq!((lifecycle.is_terminating, lifecycle.may_have_owner), (None, true));
        }
        // Service registries use the same prefix.
        assert!(Lifecycle::of(b"/registry/web/1", b"10.0.0.1:80").is_none());
        assert!(Lifecycle::of(b"/pictures/1", b"\xfe").is_none());
    }
}
