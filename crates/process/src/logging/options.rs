//! The log's flags: their meaning and invalid combinations.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::Level;

const JOURNAL: &str = "systemd/journal";
const DEFAULT: &str = "default";

/// The values of the flags.
#[derive(Debug, Clone, Copy)]
pub struct RawOptions<'a> {
    /// `--logger`.
    pub logger: &'a str,
    /// `--log-level`.
    pub level: &'a str,
    /// `--log-format`.
    pub format: &'a str,
    /// Whether `--log-format` was set.
    pub is_format_given: bool,
    /// `--log-outputs`.
    pub outputs: &'a [String],
    /// `--log-rotation-config-json`, if rotation is enabled.
    pub rotation: Option<&'a str>,
}

/// The level, format and outputs of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The minimum level.
    pub level: Level,
    /// The format of lines.
    pub format: Format,
    /// Whether the format was set explicitly.
    pub is_format_given: bool,
    /// The outputs; never empty.
    pub outputs: Vec<Output>,
}

/// The format of lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Columns separated by tabs.
    Console,
    /// Time, message and fields, for a terminal.
    Terminal,
}

/// A destination of log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The journal of systemd.
    Journal,
    /// A file.
    File(PathBuf),
    /// A file that is rotated when it is full.
    Rotated(PathBuf, Rotation),
}

/// When files are rotated, and which old ones are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// Maximum bytes of a file.
    pub file_bytes_max: u64,
    /// Age after which an old file is deleted; `None` keeps all.
    pub age_max: Option<Duration>,
    /// Number of old files; `None` keeps all.
    pub backups_max: Option<usize>,
    /// Use local time in the names of old files instead of UTC.
    pub local_time: bool,
    /// Compress old files.
    pub compress: bool,
}

/// Invalid options. The texts are etcd's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// An unknown logger.
    #[error("unknown logger option {text:?}")]
    Logger {
        /// The value.
        text: String,
    },
    /// An unknown level.
    #[error("unrecognized level: {text:?}")]
    Level {
        /// The value.
        text: String,
    },
    /// An unknown format.
    #[error("unknown log format: {text}, supported values json, console")]
    Format {
        /// The value.
        text: String,
    },
    /// `default` together with other outputs.
    #[error("multi logoutput for \"default\" is not supported yet")]
    DefaultNotAlone,
    /// The journal together with other outputs.
    #[error(
        "running with systemd/journal but other '--log-outputs' values ({outputs}) are configured with \
         'default'; override 'default' value with something else"
    )]
    JournalNotAlone {
        /// What was given.
        outputs: String,
    },
    /// Rotation without a file, or with several.
    #[error("--log-outputs requires a single file path when --log-rotate-config-json is defined")]
    RotationWithoutFile,
    /// Rotation options that are not JSON.
    #[error("improperly formatted log rotation config: {reason}")]
    RotationSyntax {
        /// The reason.
        reason: String,
    },
    /// Rotation options with values of wrong types.
    #[error("invalid log rotation config: {reason}")]
    RotationValue {
        /// The reason.
        reason: String,
    },
}

/// The JSON of the rotation options. Keys match in any case, as in Go.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawRotation {
    maxsize: i64,
    maxage: i64,
    maxbackups: i64,
    localtime: bool,
    compress: bool,
}

impl Options {
    /// Selects the terminal format if no format was set.
    pub fn suit_people(&mut self) {
        if self.outputs == [Output::Stderr] && !self.is_format_given {
            self.format = Format::Terminal;
        }
    }

    /// Parses and checks the flags.
    pub fn parse(raw: &RawOptions<'_>) -> Result<Self, OptionsError> {
        if raw.logger != "zap" {
            return Err(OptionsError::Logger { text: raw.logger.to_owned() });
        }
        let alone = raw.outputs.len() < 2;
        if !alone && raw.outputs.iter().any(|output| output == DEFAULT) {
            return Err(OptionsError::DefaultNotAlone);
        }
        let rotation = raw.rotation.map(|json| rotation(raw.outputs, json)).transpose()?;
        if !alone && raw.outputs.iter().any(|output| output == JOURNAL) {
            let quoted: Vec<_> = raw.outputs.iter().map(|output| format!("{output:?}")).collect();
            return Err(OptionsError::JournalNotAlone {
                outputs: format!("[{}]", quoted.join(" ")),
            });
        }
        let level = Level::parse(raw.level)
            .ok_or_else(|| OptionsError::Level { text: raw.level.to_owned() })?;
        let format = match raw.format {
            "json" | "" => Format::Json,
            "console" => Format::Console,
            other => return Err(OptionsError::Format { text: other.to_owned() }),
        };
        Ok(Self {
            level,
            format,
            is_format_given: raw.is_format_given,
            outputs: outputs(raw.outputs, rotation),
        })
    }
}

impl Output {
    /// Parses one output. A file is rotated as `rotation_json` says.
    pub fn parse(text: &str, rotation_json: &str) -> Result<Self, OptionsError> {
        Ok(outputs(&[text.to_owned()], Some(rotation(&[], rotation_json)?)).remove(0))
    }
}

fn outputs(texts: &[String], rotation: Option<Rotation>) -> Vec<Output> {
    // `/dev/null` among other outputs disables all of them.
    if texts.iter().any(|text| text == "/dev/null") {
        return vec![Output::File(PathBuf::from("/dev/null"))];
    }
    let mut outputs: Vec<_> = texts
        .iter()
        .map(|text| match (text.as_str(), rotation) {
            (DEFAULT | "stderr", _) => Output::Stderr,
            ("stdout", _) => Output::Stdout,
            (JOURNAL, _) => Output::Journal,
            (path, Some(rotation)) => Output::Rotated(file(path), rotation),
            (path, None) => Output::File(file(path)),
        })
        .collect();
    if outputs.is_empty() {
        outputs.push(Output::Stderr);
    }
    outputs
}

/// Returns the path of an output, which may be a `file:` URL.
fn file(text: &str) -> PathBuf {
    let Some(url) = text.strip_prefix("file:") else { return text.into() };
    let path =
        url.strip_prefix("//").map_or(url, |rest| rest.strip_prefix("localhost").unwrap_or(rest));
    percent_encoding::percent_decode_str(path).decode_utf8_lossy().as_ref().into()
}

fn rotation(outputs: &[String], json: &str) -> Result<Rotation, OptionsError> {
    let files = outputs
        .iter()
        .filter(|output| !matches!(output.as_str(), DEFAULT | "stderr" | "stdout"))
        .count();
    if files > 1 || (files == 0 && outputs.len() == 1) {
        return Err(OptionsError::RotationWithoutFile);
    }
    let value: serde_json::Value = serde_json::from_str(json).map_err(|error| {
        let reason = if error.is_eof() {
            "unexpected end of JSON input".to_owned()
        } else {
            error.to_string()
        };
        OptionsError::RotationSyntax { reason }
    })?;
    let object = value.as_object().cloned().unwrap_or_default();
    let lower: serde_json::Map<_, _> =
        object.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect();
    check_types(&lower)?;
    let raw: RawRotation = serde_json::from_value(lower.into())
        .map_err(|error| OptionsError::RotationValue { reason: error.to_string() })?;
    let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    Ok(Rotation {
        file_bytes_max: positive(raw.maxsize).unwrap_or(100).saturating_mul(1 << 20),
        age_max: positive(raw.maxage)
            .map(|days| Duration::from_secs(days.saturating_mul(24 * 60 * 60))),
        backups_max: positive(raw.maxbackups).and_then(|count| usize::try_from(count).ok()),
        local_time: raw.localtime,
        compress: raw.compress,
    })
}

/// Names a value of the wrong type like Go's decoder.
fn check_types(object: &serde_json::Map<String, serde_json::Value>) -> Result<(), OptionsError> {
    for (key, value) in object {
        let (go_type, right) = match key.as_str() {
            "maxsize" | "maxage" | "maxbackups" => ("int", value.is_i64()),
            "localtime" | "compress" => ("bool", value.is_boolean()),
            _ => continue,
        };
        if !right {
            let found = json_type(value);
            let reason = format!(
                "json: cannot unmarshal {found} into Go struct field logRotationConfig.Logger.{key} of type {go_type}"
            );
            return Err(OptionsError::RotationValue { reason });
        }
    }
    Ok(())
}

/// Returns Go's name for the value's type.
pub fn json_type(json: &serde_json::Value) -> &'static str {
    match json {
        serde_json::Value::Null => "null",
        serde_json::Value::Bool(_) => "bool",
        serde_json::Value::Number(_) => "number",
        serde_json::Value::String(_) => "string",
        serde_json::Value::Array(_) => "array",
        serde_json::Value::Object(_) => "object",
    }
}
