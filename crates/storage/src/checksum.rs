//! CRC-32C of values and pages.

use crc_fast::{CrcAlgorithm, Digest};

/// From this length on, vector instructions pay for their setup.
const LONG_BYTES: usize = 1024;

/// Returns the checksum of `data` after bytes whose checksum is `previous`, which is 0 for no bytes.
pub fn append(previous: u32, data: &[u8]) -> u32 {
    if data.len() < LONG_BYTES || !has_fast_vectors() {
        return crc32c::crc32c_append(previous, data);
    }
    append_with_vectors(previous, data)
}

/// On x86, narrower vectors can take a third longer than the CRC instruction alone.
fn has_fast_vectors() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            is_x86_feature_detected!("avx512vl") && is_x86_feature_detected!("vpclmulqdq")
        }
        _ => { true }
    }
}

fn append_with_vectors(previous: u32, data: &[u8]) -> u32 {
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
            for append in [super::append, super::append_with_vectors] {
                assert_eq!(append(crc32c::crc32c(head), rest), crc32c::crc32c(&data[..end]));
            }
        }
    }
}
