//! Parses the command line in Go's syntax: one dash or two, `-flag value` or `-flag=value`, switches only with `=`. The
//! first argument that is not a flag ends the flags.

use text::suggest;

use super::flag::{Flag, Kind};
use super::secrets::loggable_argument;
use super::values::Values;
use super::{root, table};

/// A parsed command line.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    /// The flags that were given.
    pub(super) values: Values,
    /// The first argument that is not a flag.
    pub(super) positional: Option<String>,
}

/// Why parsing stopped.
#[derive(Debug)]
pub(super) enum Stop {
    /// `-h` or `--help`.
    Help,
    /// An argument that is not understood.
    Mistake(Mistake),
}

/// An argument that is not understood.
#[derive(Debug)]
pub(super) enum Mistake {
    /// Not the syntax of a flag.
    Syntax { argument: String },
    /// There is no such flag.
    Unknown { name: String },
    /// A flag needs a value, and none follows.
    NoValue { flag: &'static Flag },
    /// Not a value of that flag.
    Value { flag: &'static Flag, text: String, error: String },
}

impl Mistake {
    /// The text that etcd prints.
    pub(super) fn in_words_of_etcd(&self) -> String {
        match self {
            Self::Syntax { argument } => format!("bad flag syntax: {argument}"),
            Self::Unknown { name } => format!("flag provided but not defined: -{name}"),
            Self::NoValue { flag } => format!("flag needs an argument: -{}", flag.name),
            Self::Value { flag, text, error } if flag.kind == Kind::Bool => {
                format!("invalid boolean value {text:?} for -{}: {error}", flag.name)
            }
            Self::Value { flag, text, error } => {
                format!("invalid value {text:?} for flag -{}: {error}", flag.name)
            }
        }
    }

    /// One line that says what is wrong, what may have been meant, and where the help is.
    pub(super) fn in_own_words(&self) -> String {
        match self {
            Self::Syntax { argument } => format!("{argument} is not a flag. See 'quorate --help'."),
            Self::Unknown { name } => {
                let similar = suggest::similar(name, table::names());
                let similar = similar.iter().map(|name| format!("--{name}"));
                let question = suggest::question(&similar.collect::<Vec<_>>());
                format!("unknown flag --{name}{question} See 'quorate --help'.")
            }
            Self::NoValue { flag: Flag { name, .. } } => {
                format!("--{name} needs a value. See 'quorate help {name}'.")
            }
            Self::Value { flag: Flag { name, .. }, text, error } => {
                format!("invalid value {text:?} for --{name}: {error}. See 'quorate help {name}'.")
            }
        }
    }
}

/// Returns whether `argument` is a flag whose loss would do harm.
///
/// Go takes any word as a value. With an empty variable, `--data-dir $DIR --check-settings` would
/// start a member, and `--data-dir $DIR --initial-root-cert-auth` an open cluster. etcd's own flags
/// stay values, because such command lines work with etcd.
fn is_never_a_value(argument: &str) -> bool {
    let flag = argument.split_once('=').map_or(argument, |(flag, _)| flag);
    let names = ["check-settings", root::PASSWORD, root::PASSWORD_FILE, root::CERT_AUTH];
    flag.starts_with('-') && names.contains(&flag.trim_start_matches('-'))
}

/// Parses `arguments`, which do not include the program's name.
pub(super) fn parse(arguments: &[String]) -> Result<CommandLine, Stop> {
    let mut parsed = CommandLine::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let name = match argument.strip_prefix('-') {
            None | Some("") => {
                parsed.positional = Some(argument.clone());
                break;
            }
            Some("-") => {
                parsed.positional = rest.next().cloned();
                break;
            }
            Some(one) => one.strip_prefix('-').unwrap_or(one),
        };
        if name.starts_with(['-', '=']) {
            return Err(Stop::Mistake(Mistake::Syntax { argument: loggable_argument(argument) }));
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let Some(flag) = table::find(name) else {
            if matches!(name, "h" | "help") {
                return Err(Stop::Help);
            }
            return Err(Stop::Mistake(Mistake::Unknown { name: name.to_owned() }));
        };
        let text = match value {
            Some(value) => value,
            None if flag.kind.is_switch() => "true",
            None => {
                let next = rest.next().filter(|next| !is_never_a_value(next));
                next.ok_or(Stop::Mistake(Mistake::NoValue { flag }))?
            }
        };
        parsed.values.set(flag, text).map_err(|error| {
            Stop::Mistake(Mistake::Value { flag, text: text.to_owned(), error })
        })?;
    }
    Ok(parsed)
}
