//! Looks behind the end of a log for proof that the end is a hole in acknowledged entries.
//!
//! Intact records after a zero sector prove nothing by themselves: a crash can keep any sectors of
//! an unsynced write. Nor does a commit index, because other voters can commit an entry before this
//! member has synced it. But the *only* voter commits an entry only after its own sync. For
//! example, its log can be read up to entry 10, and further on there is entry 25 with the commit
//! index 24. Then entry 11 was durable, and the disk has lost it.
//!
//! A last record that only ends with zeros, inside a sector, proves nothing either way. A crash
//! rarely leaves one, and damage to an acknowledged record can. One of several voters cuts it, and
//! its leader notices if it was acknowledged. The only voter has nobody to ask, so it refuses, as
//! etcd does.

use bytes::Bytes;
use prost::Message as _;
use proto::raftpb::{EntryType, HardState};
use proto::walpb;

use super::Inspected;
use super::record::{FrameLength, Record, WORD_BYTES};
use crate::fault::{Fault, OrFault as _};
use crate::{checksum, length, remedy};

impl Inspected {
    /// Fails if `voter`, which is the only voter at the end of the log, has or may have committed
    /// later entries. Reads the rest of the last segment into memory unless that is all zeros.
    pub fn check_no_hole(&self, voter: u64) -> Result<(), Fault> {
        let Self { tail, end, last_index, .. } = self;
        if end.is_torn_inside_sector {
            let what = "the last record ends with zeros, and may have been acknowledged";
            return Err(Fault::damaged(&tail.path, end.offset, what, remedy::LOG_END));
        }
        if tail.is_unused_from(end.offset)? {
            return Ok(());
        }
        let mut rest = vec![0; length(tail.len()?.saturating_sub(end.offset))];
        tail.file.read_exact_at(end.offset, &mut rest).or_damage(&tail.path, remedy::LOG)?;
        let rest = Bytes::from(rest);
        for offset in (0..rest.len()).step_by(WORD_BYTES) {
            if let Some(HardState { vote, commit, .. }) = state_after_request(&rest, offset)
                && vote == voter
                && commit > *last_index
            {
                let what = format!(
                    "the log ends with entry {last_index}, but a later record commits {commit}"
                );
                return Err(Fault::damaged(&tail.path, end.offset, what, remedy::LOG_END));
            }
        }
        Ok(())
    }
}

/// Returns the intact hard state that follows an uncommitted request at `offset`.
///
/// Other hard states prove no sync: `--force-new-cluster` writes and commits its entries at once.
fn state_after_request(bytes: &Bytes, mut offset: usize) -> Option<HardState> {
    let first = next_record(bytes, &mut offset)?;
    let second = next_record(bytes, &mut offset)?;
    // The running checksum is lost in the hole, but each record stores it.
    if checksum::append(first.crc, &second.data) != second.crc {
        return None;
    }
    let Ok(Record::Entry(entry)) = Record::decode(first) else { return None };
    let Ok(Record::State(state)) = Record::decode(second) else { return None };
    (entry.r#type() == EntryType::EntryNormal && state.commit < entry.index).then_some(state)
}

/// Decodes the record at `offset` without checking it, and moves `offset` behind it.
fn next_record(bytes: &Bytes, offset: &mut usize) -> Option<walpb::Record> {
    let (word, rest) = bytes[*offset..].split_first_chunk()?;
    let frame = FrameLength::decode(u64::from_le_bytes(*word))?;
    if frame.body == 0 || frame.rest() > rest.len() as u64 {
        return None;
    }
    *offset += WORD_BYTES + length(frame.rest());
    walpb::Record::decode(bytes.slice_ref(&rest[..length(frame.body)])).ok()
}
