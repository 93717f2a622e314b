//! CRC-32C of values and pages.

use crc_fast::{CrcAlgorithm, Digest};

/// From this length on, vector instructions pay for their setup.
const LONG_BYTES: usize = 1024;

/// Returns the checksum of `data` after bytes whose checksum is `previous`, which is 0 for no bytes.
pub(crate) fn append(previous: u32, data: &[u8]) -> u32 {
    if data.len() < LONG_BYTES {
        return crc32c::crc32c_append(previous, data);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!previous).into());
    digest.update(data);
    u32::try_from(digest.finalize()).expect("a sum of 32 bits")
}

#[cfg(test)]
mod tests {
    #[test]
    fn long_data_has_the_sums_that_earlier_releases_stored() {
        let data: Vec<u8> =
            (0..70_000_u32).flat_map(|it| it.wrapping_mul(it).to_le_bytes()).collect();
        for end in (1000..5000).chain([data.len()]) {
            let (head, rest) = data[..end].split_at(end % 67);
            assert_eq!(super::append(crc32c::crc32c(head), rest), crc32c::crc32c(&data[..end]));
        }
    }
}
