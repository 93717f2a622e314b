//! Compresses values one by one, with Zstandard and dictionaries that are trained on the store's own values.
//!
//! A value of a few kilobytes repeats little of itself and much of its neighbors. A dictionary has what they share,
//! while a read still decompresses one value only. A dictionary has parts of values, so the file keeps it only while
//! a record needs it.

use std::cell::RefCell;
use std::fmt;
use std::sync::OnceLock;

use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DDict};

use crate::activity::computing;

/// Settings for values that are read more often than written. Short matches and entropy-coded
/// literals would save another fifth of a Kubernetes object, and nearly double the time to read it.
const PARAMETERS: [CParameter; 3] = [
    CParameter::CompressionLevel(1),
    CParameter::MinMatch(7),
    // At this level, any target length leaves the literals as they are. 1 changes nothing else.
    CParameter::TargetLength(1),
];
/// A shorter value saves too little for the time that it takes.
const VALUE_BYTES_MIN: usize = 256;
/// Bounds the memory for a value whose length is wrong.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// A value is stored compressed, and a new dictionary is used, if that saves one part in so many.
const SAVED_PART_MIN: usize = 8;
/// With its record, it fits a page of 64 KiB.
const DICTIONARY_BYTES_MAX: usize = 63 << 10;
/// Bytes of samples for each byte of a dictionary, at least.
const SAMPLES_PER_DICTIONARY: usize = 8;
/// The end of a longer value gains little from a dictionary.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// One of so many samples is left out of the training, to test its result.
const TESTED_PART: usize = 8;
/// After each training, samples are taken so many times less often, up to the maximum.
const SPACING_FACTOR: usize = 4;
const SPACING_MAX: usize = 512;
/// Of so many random bytes about 100 are different, and of text fewer than 70.
const PROBES: usize = 128;
const DIFFERENT_PROBES_MAX: usize = 82;

/// The number that stands for no dictionary.
const NO_DICTIONARY: u8 = 0;

/// A compressed value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Compressed<'a> {
    dictionary: u8,
    frame: &'a [u8],
    /// The length of the value.
    pub(super) len: usize,
}

impl<'a> Compressed<'a> {
    /// Parses the output of [`Compressor::compress`].
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&dictionary, frame) = bytes.split_first()?;
        let len = crate::length(zstd_safe::get_frame_content_size(frame).ok()??);
        (len <= VALUE_BYTES_MAX).then_some(Self { dictionary, frame, len })
    }

    pub(super) fn dictionary(self) -> Option<u8> {
        Some(self.dictionary).filter(|number| *number != NO_DICTIONARY)
    }
}

/// The dictionaries of a file by number, for any thread.
pub(super) struct Dictionaries(Vec<OnceLock<DDict<'static>>>);

impl Default for Dictionaries {
    fn default() -> Self {
        Self((0..=u8::MAX).map(|_| OnceLock::new()).collect())
    }
}

impl fmt::Debug for Dictionaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dictionaries").finish_non_exhaustive()
    }
}

impl Dictionaries {
    /// Adds a dictionary; `None` if it is invalid, or its number is in use.
    pub(super) fn add(&self, number: u8, content: &[u8]) -> Option<()> {
        self.0[usize::from(number)].set(DDict::try_create(content)?).ok()
    }

    /// Replaces the content of `out` by the value; `None` if it is damaged.
    pub(super) fn decompress(&self, value: Compressed<'_>, out: &mut Vec<u8>) -> Option<()> {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
        }
        out.clear();
        out.reserve_exact(value.len);
        let written = CONTEXT.with_borrow_mut(|context| match value.dictionary {
            NO_DICTIONARY => context.decompress(out, value.frame).ok(),
            number => {
                let dictionary = self.0[usize::from(number)].get()?;
                context.decompress_using_ddict(out, value.frame, dictionary).ok()
            }
        });
        (written? == value.len).then_some(())
    }
}

/// Compresses with the newest dictionary, and collects samples for the next.
pub(super) struct Compressor {
    /// With the dictionary, if there is one.
    context: CCtx<'static>,
    /// That of the newest dictionary, also after it was dropped: readers may still have it.
    number: u8,
    dictionary: Option<Vec<u8>>,
    frame: Vec<u8>,
    samples: Vec<Box<[u8]>>,
    sampled_bytes: usize,
    /// Bytes of samples that a training needs; 0 if nothing is compressed.
    training_bytes: usize,
    /// One of so many values is a sample.
    spacing: usize,
    values: usize,
    /// Thousandths to which the tested samples shrank after the last training.
    trained_permille: Option<usize>,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Compressor {
    /// Makes a compressor without a dictionary. See [`super::Options::training_bytes`].
    pub(super) fn new(training_bytes: usize) -> Self {
        Self {
            context: context_with(&[]).expect("the parameters are valid"),
            number: NO_DICTIONARY,
            dictionary: None,
            frame: Vec::new(),
            samples: Vec::new(),
            sampled_bytes: 0,
            training_bytes,
            spacing: 1,
            values: 0,
            trained_permille: None,
        }
    }

    /// Uses a dictionary from now on; `None` if it is invalid.
    pub(super) fn use_dictionary(&mut self, number: u8, content: &[u8]) -> Option<()> {
        (self.context, self.dictionary) = (context_with(content)?, Some(content.to_vec()));
        self.number = number;
        Some(())
    }

    /// Returns the number and the content of the dictionary in use.
    pub(super) fn dictionary(&self) -> Option<(u8, &[u8])> {
        self.dictionary.as_ref().map(|content| (self.number, &content[..]))
    }

    /// Begins again without a dictionary, and without samples: they are of values that were deleted.
    pub(super) fn drop_dictionary(&mut self) {
        *self = Self { number: self.number, ..Self::new(self.training_bytes) };
    }

    /// Appends the compressed form of `value` to `out` if that is worth it, and returns whether it is.
    pub(super) fn compress(&mut self, value: &[u8], out: &mut Vec<u8>) -> bool {
        if self.training_bytes == 0
            || !(VALUE_BYTES_MIN..=VALUE_BYTES_MAX).contains(&value.len())
            || looks_random(value)
        {
            return false;
        }
        self.values += 1;
        // An odd step does not pick the same kind from values that alternate.
        if self.values.is_multiple_of(self.spacing | 1) && self.sampled_bytes < self.training_bytes
        {
            let sample = &value[..value.len().min(SAMPLE_BYTES_MAX)];
            self.sampled_bytes += sample.len();
            self.samples.push(sample.into());
        }
        let len = compress(&mut self.context, value, &mut self.frame);
        let is_worth_it = saves_enough(len, value.len());
        if is_worth_it {
            out.push(if self.dictionary.is_some() { self.number } else { NO_DICTIONARY });
            out.extend_from_slice(&self.frame);
        }
        is_worth_it
    }

    /// Trains a dictionary if there are enough samples. Returns it with its number if it is better than the current one.
    pub(super) fn train(&mut self) -> Option<(u8, Vec<u8>)> {
        let number = self.number.checked_add(1)?;
        if self.samples.is_empty() || self.sampled_bytes < self.training_bytes {
            return None;
        }
        let samples = std::mem::take(&mut self.samples);
        let bytes_max = std::mem::take(&mut self.sampled_bytes) / SAMPLES_PER_DICTIONARY;
        let is_rare = self.spacing == SPACING_MAX;
        self.spacing = (self.spacing * SPACING_FACTOR).min(SPACING_MAX);
        let tested: Vec<_> = samples.iter().step_by(TESTED_PART).collect();
        let tested_bytes: usize = tested.iter().map(|value| value.len()).sum();
        let mut permille = |context: &mut CCtx<'_>| {
            let lengths = tested.iter().map(|value| compress(context, value, &mut self.frame));
            lengths.sum::<usize>() * 1000 / tested_bytes
        };
        let old = permille(&mut self.context);
        // A training takes as long as compressing 30 MB, and finds nothing new in the same kind of values.
        if !is_rare && self.trained_permille.is_some_and(|trained| !saves_enough(trained, old)) {
            return None;
        }
        let trained: Vec<_> = samples.chunks(TESTED_PART).flat_map(|some| &some[1..]).collect();
        let bytes_max = bytes_max.min(DICTIONARY_BYTES_MAX);
        let content = computing(|| zstd::dict::from_samples(&trained, bytes_max)).ok()?;
        let new = permille(&mut context_with(&content)?);
        self.trained_permille = Some(new.min(old));
        saves_enough(new, old).then_some((number, content))
    }
}

/// Makes a context with a dictionary, or with none if that is empty.
fn context_with(dictionary: &[u8]) -> Option<CCtx<'static>> {
    let mut context = CCtx::create();
    for parameter in PARAMETERS {
        context.set_parameter(parameter).ok()?;
    }
    context.load_dictionary(dictionary).ok()?;
    Some(context)
}

/// Replaces `frame` by the compressed value and returns its length, or that of the value if the library fails.
fn compress(context: &mut CCtx<'_>, value: &[u8], frame: &mut Vec<u8>) -> usize {
    frame.clear();
    frame.reserve(zstd_safe::compress_bound(value.len()));
    computing(|| context.compress2(frame, value)).unwrap_or(value.len())
}

fn saves_enough(new: usize, old: usize) -> bool {
    new <= old - old / SAVED_PART_MIN
}

/// Recognizes encrypted and compressed data in a fraction of the time of an attempt to compress it.
fn looks_random(value: &[u8]) -> bool {
    let mut seen = [0_u8; 256];
    // From the end, because such data often follows a header of text.
    let step = value.len() / PROBES;
    for probe in 0..PROBES {
        seen[usize::from(value[value.len() - 1 - probe * step])] = 1;
    }
    usize::from(seen.iter().sum::<u8>()) > DIFFERENT_PROBES_MAX
}
