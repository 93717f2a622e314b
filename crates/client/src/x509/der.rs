//! Reads DER (X.690). Every function returns `None` for bytes that are not what it reads.
//!
//! The general libraries refuse values that Go accepts: long serial numbers, dates before 1970, policies named by a UUID.

use jiff::civil::DateTime;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
/// Added to the number of an optional field that holds a plain value.
pub(super) const PLAIN: u8 = 0x80;
/// Added to the number of an optional field that holds other elements.
pub(super) const NESTED: u8 = 0xa0;
/// A whole NULL element.
pub(super) const NULL: &[u8] = &[5, 0];

pub(super) const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// The elements that have not been read yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Der<'a>(pub(super) &'a [u8]);

impl<'a> Der<'a> {
    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_at(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads any element, and returns its tag and content.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
                (digits[0] != 0 && length >= 0x80).then_some((length, rest))?
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        // Tags of several bytes do not occur in certificates.
        (tag & 0x1f != 0x1f).then_some((tag, content))
    }

    /// Reads an element with this tag, and returns its content.
    pub(super) fn take(&mut self, tag: u8) -> Option<Self> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| Self(content))
    }

    /// Reads an element with this tag, and returns it with its tag and length.
    pub(super) fn whole(&mut self, tag: u8) -> Option<&'a [u8]> {
        let before = self.0;
        self.take(tag)?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// Like [`Self::take`], but an absent element counts as empty.
    pub(super) fn optional(&mut self, tag: u8) -> Option<Self> {
        if self.is_at(tag) { self.take(tag) } else { Some(Self::default()) }
    }

    /// Reads all remaining elements with `item`, which has to consume at least one each time.
    pub(super) fn list<T>(
        mut self,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.is_empty()).then(|| item(&mut self))).collect()
    }

    /// Reads a boolean that is false if it is absent.
    pub(super) fn flag(&mut self) -> Option<bool> {
        if !self.is_at(BOOLEAN) {
            return Some(false);
        }
        match self.take(BOOLEAN)?.0 {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an integer of any size, in two's complement.
    fn digits(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.take(tag)?.0 {
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            digits => Some(digits),
        }
    }

    /// Reads an integer that is not negative, and returns it without leading zeros.
    pub(super) fn unsigned(&mut self) -> Option<&'a [u8]> {
        match self.digits(INTEGER)? {
            [0x80..=0xff, ..] => None,
            [0, digits @ ..] | digits => Some(digits),
        }
    }

    /// Reads an integer of at most 64 bits.
    pub(super) fn small(&mut self, tag: u8) -> Option<i64> {
        let digits = self.digits(tag).filter(|digits| digits.len() <= 8)?;
        let sign = if digits[0] < 0x80 { 0 } else { -1 };
        Some(digits.iter().fold(sign, |sum, digit| sum << 8 | i64::from(*digit)))
    }

    /// Reads a bit string. Returns its bytes, and whether all their bits belong to it.
    pub(super) fn bits(&mut self) -> Option<(&'a [u8], bool)> {
        let (&unused, bytes) = self.take(BIT_STRING)?.0.split_first()?;
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused) <= zeros).then_some((bytes, unused == 0))
    }

    /// Reads an object identifier whose numbers have any size.
    pub(super) fn long_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.take(OID)?.0;
        (*oid.last()? < 0x80 && numbers(oid).all(|number| number[0] != 0x80)).then_some(oid)
    }

    /// Reads an object identifier whose numbers have at most 31 bits, which is all that Go takes outside of policies.
    pub(super) fn oid(&mut self) -> Option<&'a [u8]> {
        let fits = |number: &[u8]| number.len() < 5 || (number.len() == 5 && number[0] < 0x88);
        self.long_oid().filter(|oid| numbers(oid).all(fits))
    }

    /// Reads an algorithm identifier. Returns the algorithm, and the whole element of its parameters or nothing.
    pub(super) fn algorithm(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let mut fields = self.take(SEQUENCE)?;
        let oid = fields.oid()?;
        match fields.0.first() {
            Some(tag) => Some((oid, fields.whole(*tag)?)),
            None => Some((oid, &[])),
        }
    }

    /// Reads a time, as seconds since 1970.
    pub(super) fn time(&mut self) -> Option<i64> {
        let (tag, text) = self.any()?;
        let (digits, zone) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
        let (year, rest) = match (tag, &pairs(digits)?[..]) {
            (UTC_TIME, &[year, month, day, hour, minute, ref second @ ..]) if second.len() < 2 => {
                let century = if year < 50 { 2000 } else { 1900 };
                let second = second.first().copied().unwrap_or(0);
                (century + i16::from(year), [month, day, hour, minute, second])
            }
            (GENERALIZED_TIME, &[century, year, ref rest @ ..]) => {
                (i16::from(century) * 100 + i16::from(year), rest.try_into().ok()?)
            }
            _ => return None,
        };
        let [month, day, hour, minute, second] = rest;
        let local = DateTime::new(year, month, day, hour, minute, second, 0).ok()?;
        let ahead = match (zone[0], &pairs(&zone[1..])?[..]) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), &[hours @ 0..=24, minutes @ 0..60]) if hours + minutes > 0 => {
                (i64::from(hours) * 60 + i64::from(minutes)) * if sign == b'+' { 60 } else { -60 }
            }
            _ => return None,
        };
        Some(local.duration_since(EPOCH).as_secs() - ahead)
    }

    /// Reads a string of any type that names may have.
    pub(super) fn text(&mut self) -> Option<String> {
        let (tag, bytes) = self.any()?;
        let latin = |allows: fn(&u8) -> bool| {
            bytes.iter().all(allows).then(|| bytes.iter().copied().map(char::from).collect())
        };
        match tag {
            0x0c => String::from_utf8(bytes.to_vec()).ok(),
            0x12 => latin(|byte| byte.is_ascii_digit() || *byte == b' '),
            0x13 => latin(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte)),
            0x14 => latin(|_teletex| true),
            0x16 => latin(u8::is_ascii),
            0x1e => {
                let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                    return None;
                };
                let letter = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                    0xfdd0..=0xfdef | 0xfffe.. => None,
                    unit => char::from_u32(unit.into()),
                };
                units.iter().map(letter).collect()
            }
            _ => None,
        }
    }
}

/// Splits an object identifier into its numbers.
fn numbers(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// Reads numbers of two decimal digits each.
fn pairs(digits: &[u8]) -> Option<Vec<i8>> {
    let pair = |pair: &[u8]| match pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => {
            Some(((tens - b'0') * 10 + (ones - b'0')).cast_signed())
        }
        _ => None,
    };
    digits.chunks(2).map(pair).collect()
}
