//! Reads a file of users and roles (`docs/guides/users-file.md`). An error never quotes a password.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

use bytes::Bytes;
use client::prefix_end;
use machine::rules::{Limits, Pattern};
use proto::authpb::permission::Type;
use tools::transfer::{self, Format, Options, at_line};

use super::ROOT;
use super::state::{Keys, OPEN, State, TEMPORARY, allow};
use crate::ctl::prefix::stored::{parse_bytes, parse_keys};

/// Joins nested names. A user's name may have slashes, but no text has this byte.
const SEPARATOR: u8 = 0xff;
const ENTRY_BYTES_MAX: usize = 64 << 10;
const PERMISSION: &str = "a role is a list of permissions, each with `access` (read, write or \
                          readwrite) and one of `prefix`, `key`, `from` (and `to`), or `keys: all`";
const USER: &str = "a user has a list `roles`, and one of `password`, `password-file`, \
                    `password-env`, or `no-password: true`";
const LIMITS: &str = "`limits` maps each pattern to its `bytes` and `keys`";

#[derive(Default)]
pub(super) struct File {
    pub(super) state: State,
    /// A user without an entry keeps its password.
    pub(super) logins: BTreeMap<String, Login>,
    /// A line that gives each role to a user.
    pub(super) role_lines: BTreeMap<String, usize>,
    /// A file without this section leaves the cluster's limits alone, also with `--delete`.
    pub(super) limits: Option<BTreeMap<Pattern, Limits>>,
}

pub(super) enum Login {
    Password(String),
    Certificate,
}

/// One permission as it is written.
#[derive(Default)]
struct Fields {
    values: BTreeMap<String, Bytes>,
    line: usize,
}

impl File {
    pub(super) fn read(path: &Path, format: Format) -> io::Result<Self> {
        let options = Options { separator: SEPARATOR, ..Options::new(format, ENTRY_BYTES_MAX) };
        let mut entries = transfer::read(path, &options)?;
        if let Some(line) = entries.notes.first_merged_line() {
            return Err(at_line(
                line,
                "this repeats a name, or begins a second document; join both",
            ));
        }
        let mut file = Self::default();
        let mut permissions: BTreeMap<[String; 2], Fields> = BTreeMap::new();
        for index in 0..entries.all.len() {
            let value = entries.value(index)?;
            let entry = &entries.all[index];
            let refused = |cause: &str| at_line(entry.line, cause);
            let words = entry.name.split(|byte| *byte == SEPARATOR);
            let words: Vec<&str> = words.map(|it| str::from_utf8(it).unwrap_or_default()).collect();
            match words[..] {
                ["roles" | "users"] if value.is_empty() => {}
                ["roles" | "users", "", ..] => return Err(refused("this name is empty")),
                ["roles", role, ..] if role.starts_with(TEMPORARY) => {
                    return Err(refused("this command uses such names itself; rename the role"));
                }
                ["roles", role] if value.is_empty() => {
                    file.state.roles.entry(role.to_owned()).or_default();
                }
                ["roles", ROOT, ..] => {
                    return Err(refused("the role root allows everything; leave it out"));
                }
                ["roles", role, item, field] if is_number(item) => {
                    let fields = permissions.entry([role, item].map(str::to_owned)).or_default();
                    fields.values.insert(field.to_owned(), value);
                    fields.line = entry.line;
                }
                ["roles", ..] => return Err(refused(PERMISSION)),
                ["users", user, ..] => {
                    let value =
                        str::from_utf8(&value).map_err(|_bytes| refused("expected text"))?;
                    let added = file.add_to_user(user, &words[2..], value, entry.line, path);
                    added.map_err(|cause| refused(&cause))?;
                }
                ["limits", ..] => {
                    file.add_limit(&words[1..], &String::from_utf8_lossy(&value))
                        .map_err(|cause| refused(&cause))?;
                }
                _ => {
                    return Err(refused(
                        "expected the mappings `roles`, `users` and `limits` at the top",
                    ));
                }
            }
        }
        for ([role, _item], fields) in permissions {
            let (keys, access) =
                fields.permission().map_err(|cause| at_line(fields.line, cause))?;
            allow(file.state.roles.entry(role).or_default(), keys, access);
        }
        if file.state.users.contains_key(ROOT) && !file.state.has_role(ROOT, ROOT) {
            return Err(io::Error::other("the user root needs `roles: [root]`"));
        }
        Ok(file)
    }

    fn add_limit(&mut self, words: &[&str], value: &str) -> Result<(), String> {
        let all = self.limits.get_or_insert_default();
        let Some((pattern, field)) = words.split_first() else {
            return if value.is_empty() { Ok(()) } else { Err(LIMITS.to_owned()) };
        };
        let pattern = Pattern::parse(pattern.as_bytes()).map_err(|bad| bad.to_string())?;
        let limits = all.entry(pattern).or_default();
        match field {
            [] if value.is_empty() => {}
            ["bytes"] => limits.bytes = parse_bytes(value)?,
            ["keys"] => limits.keys = parse_keys(value)?,
            _ => return Err(LIMITS.to_owned()),
        }
        Ok(())
    }

    fn add_to_user(
        &mut self,
        user: &str,
        field: &[&str],
        value: &str,
        line: usize,
        path: &Path,
    ) -> Result<(), String> {
        let roles = self.state.users.entry(user.to_owned()).or_default();
        let login = match (field, value) {
            ([] | ["roles"], "") => return Ok(()),
            (["roles", item], role) if is_number(item) => {
                roles.insert(role.to_owned());
                self.role_lines.insert(role.to_owned(), line);
                return Ok(());
            }
            (["no-password"], "true" | "True" | "TRUE") => Login::Certificate,
            (["password"], _) => password(value)?,
            (["password-env"], name) => {
                let unset = |_error| format!("the variable {name:?} is not set, or is no text");
                password(&std::env::var(name).map_err(unset)?)?
            }
            (["password-file"], name) => {
                let path = path.parent().unwrap_or(path).join(name);
                let text = read_text(&path).map_err(|error| error.to_string());
                let login = text.and_then(|text| password(text::file::without_blank_end(&text)));
                login.map_err(|why| format!("{}: {why}", path.display()))?
            }
            _ => return Err(USER.to_owned()),
        };
        match self.logins.insert(user.to_owned(), login) {
            None => Ok(()),
            Some(_other) => Err(USER.to_owned()),
        }
    }
}

impl Fields {
    fn permission(&self) -> Result<(Keys, Type), &'static str> {
        // An unset variable in a template must not open all keys.
        if self.values.values().any(Bytes::is_empty) {
            return Err("this permission has an empty value; `keys: all` stands for all keys");
        }
        let value = |name: &str| self.values[name].clone();
        let names: Vec<&str> = self.values.keys().map(String::as_str).collect();
        let keys = match names[..] {
            ["access", "key"] => Keys { start: value("key"), end: Bytes::new() },
            ["access", "prefix"] => {
                Keys { start: value("prefix"), end: prefix_end(&value("prefix")) }
            }
            ["access", "from"] => Keys { start: value("from"), end: OPEN },
            ["access", "from", "to"] if value("from") < value("to") => {
                Keys { start: value("from"), end: value("to") }
            }
            ["access", "from", "to"] => return Err("`from` has to sort before `to`"),
            ["access", "keys"] if value("keys") == "all" => Keys { start: OPEN, end: OPEN },
            _ => return Err(PERMISSION),
        };
        let access = String::from_utf8_lossy(&value("access")).to_uppercase();
        Ok((keys, Type::from_str_name(&access).ok_or(PERMISSION)?))
    }
}

fn is_number(word: &str) -> bool {
    word.parse::<usize>().is_ok()
}

fn password(text: &str) -> Result<Login, String> {
    machine::check_new_password(text)?;
    Ok(Login::Password(text.to_owned()))
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(ENTRY_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    text::file::decode(&bytes).ok_or_else(|| io::Error::other("save the file as UTF-8"))
}
