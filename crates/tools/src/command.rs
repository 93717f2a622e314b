//! Commands as tables: their arguments, options and help texts.
//!
//! The rules are those of the library that etcdctl is built with: options and arguments may be mixed, `--` ends
//! options, and an unambiguous prefix of a command's name is enough.

mod flag;
mod help;

use std::ffi::OsString;
use std::pin::Pin;

use text::suggest::{question, similar};

use crate::exit::{ERROR, Failure};
use crate::go::push;
use crate::program::{self, localized};

pub use flag::{Flag, Kind, Values, parse};
pub use help::{flag_usages, help, usage};

/// Runs a command.
pub type Running = Pin<Box<dyn Future<Output = Result<(), Failure>>>>;

/// Makes an asynchronous function with an [`Invocation`] the function of a command.
#[macro_export]
macro_rules! run {
    ($function:ident) => {
        |invocation| Box::pin($function(invocation))
    };
}
pub use run;

/// One command, or a group of them.
#[derive(Debug)]
pub struct Command {
    /// The name, and the arguments as shown in the usage line.
    pub usage: &'static str,
    pub short: &'static str,
    /// Shown by `--help` instead of `short`.
    pub long: Option<&'static str>,
    pub example: Option<&'static str>,
    /// The heading under which the root's help lists it.
    pub group: &'static str,
    /// The headings of the root's help, in order; none if all texts have the library's own format, as in etcdutl.
    pub groups: &'static [&'static str],
    /// Shown after every help text, on the root.
    pub hint: &'static str,
    /// Without `help`, sorted by name.
    pub flags: &'static [Flag],
    /// Names of required flags.
    pub required: &'static [&'static str],
    /// Flags of this command and its children.
    pub inherited: &'static [Flag],
    pub children: &'static [Self],
    /// Children that only earlier releases had. Help does not list them, and their names cannot be shortened.
    pub former: &'static [Self],
    /// Whether its name cannot be shortened: a prefix that scripts use for one of etcd's commands must stay unambiguous.
    pub is_exact: bool,
    pub run: Option<fn(Invocation) -> Running>,
    /// The allowed arguments, if there are only a few.
    pub words: &'static [&'static str],
    /// The exit code for an invalid command line.
    pub misuse_code: u8,
}

impl Command {
    /// The defaults of most commands.
    pub const NONE: Self = Self {
        usage: "",
        short: "",
        long: None,
        example: None,
        group: "",
        groups: &[],
        hint: "",
        flags: &[],
        required: &[],
        inherited: &[],
        children: &[],
        former: &[],
        is_exact: false,
        run: None,
        words: &[],
        misuse_code: ERROR,
    };

    /// A command without children.
    pub const fn leaf(
        usage: &'static str,
        short: &'static str,
        run: fn(Invocation) -> Running,
    ) -> Self {
        Self { usage, short, run: Some(run), ..Self::NONE }
    }

    pub const fn long(self, long: &'static str) -> Self {
        Self { long: Some(long), ..self }
    }

    pub const fn example(self, example: &'static str) -> Self {
        Self { example: Some(example), ..self }
    }

    pub const fn flags(self, flags: &'static [Flag]) -> Self {
        Self { flags, ..self }
    }

    pub const fn misuse_code(self, misuse_code: u8) -> Self {
        Self { misuse_code, ..self }
    }

    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }

    /// Returns the child whose name is `word` or begins with it.
    pub fn child(&self, word: &str) -> Option<&'static Self> {
        if let Some(exact) =
            self.children.iter().chain(self.former).find(|child| child.name() == word)
        {
            return Some(exact);
        }
        let mut matching =
            self.children.iter().filter(|child| !child.is_exact && child.name().starts_with(word));
        matching.next().filter(|_| matching.next().is_none())
    }
}

/// The path from the root to a command.
#[derive(Debug, Clone)]
pub struct Path(Vec<&'static Command>);

impl Path {
    pub fn root(root: &'static Command) -> Self {
        Self(vec![root])
    }

    pub fn top(&self) -> &'static Command {
        self.0[0]
    }

    pub fn command(&self) -> &'static Command {
        self.0[self.0.len() - 1]
    }

    /// `etcdctl lease grant`.
    pub fn text(&self) -> String {
        self.0.iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
    }

    /// The beginning of the usage line: names of the ancestors, then the command's own usage.
    fn usage(&self) -> String {
        let ancestors = self.0[..self.0.len() - 1].iter().map(|command| command.name());
        ancestors.chain([self.command().usage]).collect::<Vec<_>>().join(" ")
    }

    fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    /// Returns all flags of the command.
    pub fn flags(&self) -> Vec<&'static Flag> {
        let inherited = self.0.iter().flat_map(|command| command.inherited);
        self.command().flags.iter().chain(inherited).collect()
    }

    /// Returns whether the root's commands have headings, and its flags a separate page.
    fn has_groups(&self) -> bool {
        !self.top().groups.is_empty()
    }

    /// Flags of the parent commands, unless they are listed separately.
    fn flags_from_above(&self) -> Vec<&'static Flag> {
        let first = usize::from(self.has_groups());
        let above = self.0.get(first..self.0.len() - 1).unwrap_or_default();
        above.iter().flat_map(|command| command.inherited).collect()
    }

    /// Flags that can be set by environment variables.
    pub(crate) fn inherited_flags(&self) -> Vec<&'static Flag> {
        self.0[..self.0.len() - 1].iter().flat_map(|command| command.inherited).collect()
    }

    /// Returns the command that `arguments` name, and removes its name from them.
    pub fn find(root: &'static Command, arguments: &[OsString]) -> (Self, Vec<OsString>) {
        let mut path = Self::root(root);
        let mut rest = arguments.to_vec();
        while let Some(index) = path.first_argument(&rest) {
            let word = rest[index].to_string_lossy().into_owned();
            let Some(child) = path.command().child(&word) else { break };
            path.0.push(child);
            rest.remove(index);
        }
        (path, rest)
    }

    /// Returns the position of the first word that is neither an option nor its value.
    fn first_argument(&self, arguments: &[OsString]) -> Option<usize> {
        let flags = self.flags();
        let mut index = 0;
        while let Some(argument) = arguments.get(index) {
            let text = argument.to_string_lossy();
            let takes_next = match text.strip_prefix("--") {
                Some("") => return None,
                Some(name) => {
                    !text.contains('=') && !flags.iter().any(|f| f.name == name && f.is_switch())
                }
                None => match text.strip_prefix('-') {
                    Some("") | None => return Some(index),
                    Some(letters) => {
                        let letter = letters.chars().next();
                        letters.chars().count() == 1
                            && letter != Some('h')
                            && !flags.iter().any(|f| f.short == letter && f.is_switch())
                    }
                },
            };
            let is_help = text == "--help";
            index += if takes_next && !is_help { 2 } else { 1 };
        }
        None
    }
}

/// A command with its arguments and options.
#[derive(Debug)]
pub struct Invocation {
    pub path: Path,
    pub values: Values,
    pub arguments: Vec<OsString>,
    /// The number of arguments before `--`, if it was given.
    pub before_separator: Option<usize>,
}

impl Invocation {
    /// The arguments as bytes.
    pub fn bytes(&self, index: usize) -> Option<bytes::Bytes> {
        use std::os::unix::ffi::OsStrExt;
        let argument = self.arguments.get(index)?;
        Some(bytes::Bytes::copy_from_slice(argument.as_bytes()))
    }

    /// Returns the arguments as texts; `usage` is the error if there are more or fewer.
    pub fn texts<const COUNT: usize>(&self, usage: &str) -> Result<[String; COUNT], Failure> {
        let texts = self.arguments.iter().map(|text| text.to_string_lossy().into_owned());
        texts.collect::<Vec<_>>().try_into().map_err(|_wrong| Failure::bad_arguments(usage))
    }

    /// Returns an argument as text.
    pub fn text(&self, index: usize) -> Option<String> {
        Some(self.arguments.get(index)?.to_string_lossy().into_owned())
    }
}

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Request {
    Run(fn(Invocation) -> Running, Invocation),
    Help(Path),
}

/// An invalid command line. Contains the text to print.
#[derive(Debug)]
pub struct Misuse(pub String);

/// Parses a command line.
pub fn understand(root: &'static Command, arguments: &[OsString]) -> Result<Request, Misuse> {
    let (path, rest) = Path::find(root, arguments);
    // etcd's tools check this only at the root; below it, they print help and succeed.
    if path.command().run.is_none() {
        let unknown = path.first_argument(&rest).map(|index| rest[index].to_string_lossy());
        if let Some(word) = unknown {
            return Err(unknown_command(&path, &word));
        }
    }
    let parsed = parse(&path.flags(), &rest).map_err(|error| misuse(&path, &error))?;
    let Some(parsed) = parsed else { return Ok(Request::Help(path)) };
    let command = path.command();
    let Some(run) = command.run else {
        return match parsed.arguments.first() {
            Some(word) => Err(unknown_command(&path, &word.to_string_lossy())),
            None => Ok(Request::Help(path)),
        };
    };
    let missing = command.required.iter().filter(|name| !parsed.values.is_set(name));
    let missing: Vec<String> = missing.map(|name| format!("\"{name}\"")).collect();
    if !missing.is_empty() {
        return Err(misuse(&path, &format!("required flag(s) {} not set", missing.join(", "))));
    }
    if !command.words.is_empty() {
        check_words(&path, &parsed.arguments)?;
    }
    let flag::Parsed { values, arguments, before_separator } = parsed;
    Ok(Request::Run(run, Invocation { path, values, arguments, before_separator }))
}

/// An error in a command line, with the usage as etcd's tools print it, or with the place where it is.
fn misuse(path: &Path, error: &str) -> Misuse {
    if program::is_quorate() {
        let end = if error.ends_with(['.', '?']) { "" } else { "." };
        return Misuse(localized(format!("{}: {error}{end} {}\n", path.text(), see_help(path))));
    }
    Misuse(format!("Error: {error}\n{}\n", usage(path)))
}

/// Where the help on a command is.
pub(crate) fn see_help(path: &Path) -> String {
    format!("See '{} --help'.", path.text())
}

fn unknown_command(path: &Path, word: &str) -> Misuse {
    let command = path.command();
    let names = command.children.iter().map(Command::name);
    let similar = similar(word, names);
    if program::is_quorate() {
        let similar = synonym(command, word).map_or(similar, |name| vec![name]);
        let name = path.text();
        let similar: Vec<_> = similar.iter().map(|child| format!("'{name} {child}'")).collect();
        let (question, hint) = (question(&similar), see_help(path));
        let text = format!("{name}: unknown command {word:?}{question} {hint}\n");
        return Misuse(localized(text));
    }
    let name = path.text();
    let mut text = format!("Error: unknown command \"{word}\" for \"{name}\"\n");
    if !similar.is_empty() {
        text.push_str("\nDid you mean this?\n");
        for name in similar {
            push(&mut text, format_args!("\t{name}\n"));
        }
        text.push('\n');
    }
    push(&mut text, format_args!("Run '{name} --help' for usage.\n"));
    Misuse(text)
}

/// Returns the child that does what other tools call `word`.
fn synonym(command: &Command, word: &str) -> Option<&'static str> {
    const GROUPS: [&[&str]; 3] = [
        &["del", "delete", "remove", "revoke", "rm"],
        &["list", "get", "ls", "cat"],
        &["put", "add", "grant", "set", "create"],
    ];
    let group = GROUPS.iter().find(|group| group.contains(&word))?;
    group.iter().copied().find(|name| command.children.iter().any(|child| child.name() == *name))
}

fn check_words(path: &Path, arguments: &[OsString]) -> Result<(), Misuse> {
    let wrong = match arguments {
        [word] if path.command().words.iter().any(|allowed| word == allowed) => return Ok(()),
        [word] => {
            format!("invalid argument \"{}\" for \"{}\"", word.to_string_lossy(), path.text())
        }
        _ => format!("accepts 1 arg(s), received {}", arguments.len()),
    };
    Err(misuse(path, &wrong))
}

pub(crate) const VARIABLE_PREFIX: &str = "ETCDCTL_";

/// Returns the environment variable of an option.
pub(crate) fn variable(option: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", option.to_uppercase().replace('-', "_"))
}
