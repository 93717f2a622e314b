//! Reads a command line by the rules of the library that etcdctl 2 was built with: options have one dash or two, those of a command may
//! follow its arguments, and help goes to standard output.

use std::ffi::OsString;

use tools::command::{Flag, Running, Values};
use tools::exit::Failure;
use tools::go;

use super::{Action, Call, Command, FAILED, HELP, VERSION, help};

/// What a command line asks for.
pub(super) enum Request {
    Print(String),
    Run(fn(Call) -> Running, Call),
}

/// Reads a command line.
pub(super) fn understand(root: &'static Command, words: &[OsString]) -> Result<Request, Failure> {
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let (mut path, mut values, mut words) = (vec![root], Values::default(), &words[..]);
    loop {
        let command = path[path.len() - 1];
        let Action::Group(commands) = command.action else { break };
        let flags: Vec<&Flag> = command.flags.iter().collect();
        words = parse(&flags, words, &mut values).map_err(|error| misuse(&error, &path))?;
        if values.bool(&VERSION) {
            return Ok(Request::Print("etcdctl version 2.0.5\n".to_owned()));
        }
        let find = |name: &String| {
            let command = commands.iter().find(|command| command.name == name);
            command.ok_or_else(|| Failure::new(FAILED, format_args!("No help topic for '{name}'")))
        };
        match words {
            _ if values.bool(&HELP) => return Ok(Request::Print(help::page(&path))),
            [] => return Ok(Request::Print(help::page(&path))),
            [name, topic @ ..] if name == "help" || name == "h" => {
                path.extend(topic.first().map(find).transpose()?);
                return Ok(Request::Print(help::page(&path)));
            }
            [name, rest @ ..] => {
                path.push(find(name)?);
                words = rest;
            }
        }
    }
    let command = path[path.len() - 1];
    // From the first option on, everything is read before what is in front of it.
    let mut words = words.to_vec();
    let first_option = words.iter().position(|word| word.starts_with('-'));
    words.rotate_left(first_option.unwrap_or(0));
    let flags: Vec<&Flag> = command.flags.iter().chain([&HELP]).collect();
    let arguments = parse(&flags, &words, &mut values).map_err(|error| misuse(&error, &path))?;
    if values.bool(&HELP) {
        return Ok(Request::Print(help::page(&path)));
    }
    match command.action {
        Action::Run(run) => Ok(Request::Run(
            run,
            Call { name: command.name, values, arguments: arguments.to_vec() },
        )),
        Action::Group(_) => unreachable!("the loop ends with a command that runs"),
    }
}

/// Says what is wrong, with the help. Unlike etcdctl 2.0, which exits with 0, but like later releases, this is a failure.
fn misuse(error: &str, path: &[&'static Command]) -> Failure {
    match tools::session::print(&format!("Incorrect Usage.\n\n{}\n", help::page(path))) {
        Ok(()) => Failure::new(FAILED, error),
        Err(failure) => failure,
    }
}

/// Reads options up to the first other word, like Go's package `flag`, and returns the rest.
fn parse<'a>(
    flags: &[&Flag],
    mut words: &'a [String],
    values: &mut Values,
) -> Result<&'a [String], String> {
    while let [word, rest @ ..] = words {
        let Some(name) = word.strip_prefix('-').filter(|name| !name.is_empty()) else { break };
        words = rest;
        let name = name.strip_prefix('-').unwrap_or(name);
        if name.is_empty() {
            break;
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let is_meant = |flag: &&Flag| {
            flag.name == name || flag.short.is_some_and(|short| name == short.to_string())
        };
        let flag = flags.iter().copied().find(is_meant);
        let flag = flag.ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let value = match (value, words) {
            (Some(value), _) => value,
            (None, _) if flag.is_switch() => "true",
            (None, [value, rest @ ..]) => {
                words = rest;
                value
            }
            (None, []) => return Err(format!("flag needs an argument: -{name}")),
        };
        flag.check(value).map_err(|error| {
            format!("invalid value {} for flag -{name}: {error}", go::quote(value.as_bytes()))
        })?;
        values.set(flag, value);
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::super::ROOT;
    use super::*;

    fn read(line: &str) -> Result<Call, String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        match understand(&ROOT, &words) {
            Ok(Request::Run(_, call)) => Ok(call),
            Ok(Request::Print(text)) => Err(text),
            Err(failure) => Err(failure.message.unwrap_or_default()),
        }
    }

    #[test]
    fn options_have_one_dash_or_two_and_may_follow_the_arguments() {
        let call = read("-o json --no-sync set /a b -ttl 5 --swap-with-value=c").expect("valid");
        assert_eq!(call.arguments, ["/a", "b"]);
        let given = |name| call.values.given(name);
        assert_eq!(
            (given("output"), given("no-sync"), given("ttl"), given("swap-with-value")),
            (Some("json"), Some("true"), Some("5"), Some("c"))
        );
        let call = read("set --ttl 5 /a -1").expect("the value is no option");
        assert_eq!(call.arguments, ["/a", "-1"]);
        let call = read("exec-watch --recursive /a -- ls -l").expect("valid");
        assert_eq!(call.arguments, ["/a", "--", "ls", "-l"]);
        let call = read("exec-watch /a -- ls -l").expect("valid");
        assert_eq!(call.arguments, ["ls", "-l", "/a"]);
        assert_eq!(read("member remove 7").expect("valid").arguments, ["7"]);
    }

    #[test]
    fn mistakes_are_named() {
        for (line, error) in [
            ("ls --bogus", "flag provided but not defined: -bogus"),
            ("ls /a --sort=maybe", "invalid value \"maybe\" for flag -sort: "),
            ("set --ttl", "flag needs an argument: -ttl"),
            ("lst", "No help topic for 'lst'"),
            ("member help lst", "No help topic for 'lst'"),
        ] {
            let found = read(line).expect_err(line);
            assert!(found.starts_with(error), "{line}: {found}");
        }
    }
}
