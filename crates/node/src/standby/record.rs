//! The file in which a replica keeps its state (`docs/formats/standby.md`).

use std::path::Path;

use prost::Message as _;
use proto::quoratepb::StandbyRecord;
use storage::datadir::replace_file;
use storage::{Disk, Fault, OpenMode, OrFault as _};

/// The name of the format, and its version.
const HEAD: &[u8] = b"qrt stby\x01\0\0\0";
const BYTES_MAX: u64 = 1 << 20;

/// Reads the record; an empty one if there is no file. A damaged one is refused, because it may have held a promotion.
pub(crate) fn load(disk: &dyn Disk, path: &Path) -> Result<StandbyRecord, Fault> {
    if !disk.exists(path).or_fault("look for", path)? {
        return Ok(StandbyRecord::default());
    }
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    let len = file.len().or_fault("measure", path)?.min(BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
    let remedy = "remove this file, unless a promotion of this replica is unfinished";
    file.read_exact_at(0, &mut bytes).or_damage(path, remedy)?;
    decode(&bytes)
        .ok_or_else(|| Fault::unusable(path, "it is damaged, or of a later release", remedy))
}

pub(crate) fn save(disk: &dyn Disk, path: &Path, record: &StandbyRecord) -> Result<(), Fault> {
    replace_file(disk, path, |file| file.write_all_at(0, &encode(record)))
}

fn encode(record: &StandbyRecord) -> Vec<u8> {
    let body = record.encode_to_vec();
    [HEAD, &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

fn decode(bytes: &[u8]) -> Option<StandbyRecord> {
    let (sum, body) = bytes.strip_prefix(HEAD)?.split_first_chunk()?;
    StandbyRecord::decode(body).ok().filter(|_| u32::from_le_bytes(*sum) == crc32c::crc32c(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_the_documented_bytes_and_any_damage_is_noticed() {
        let record = StandbyRecord {
            member_id: 7,
            confirmed_index: 8,
            confirmed_ms: 9,
            stage: 1,
            plan: None,
        };
        let stored = b"qrt stby\x01\0\0\0\x17\x23\x4d\xd9\x08\x07\x10\x08\x18\x09\x20\x01";
        assert_eq!(encode(&record), stored);
        assert_eq!(decode(stored), Some(record));
        for place in 0..stored.len() {
            let mut damaged = *stored;
            damaged[place] ^= 1;
            assert_eq!((decode(&damaged), decode(&stored[..place])), (None, None));
        }
    }
}
