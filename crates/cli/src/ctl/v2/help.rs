//! Help pages in the format of etcdctl 2.

use tools::command::{Flag, Kind};
use tools::go::push;
use tools::program::localized;

use super::{Action, Command};

/// Columns begin at multiples of this.
const TAB: usize = 8;

/// Returns the help on the last command of a path from the root.
pub(super) fn page(path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    let names: Vec<&str> = path.iter().map(|command| command.name).collect();
    let is_root = path.len() == 1;
    // The pages of commands stay those of etcdctl 2.0, whose options had no letters there.
    let has_letters = matches!(command.action, Action::Group(_));
    let flags: Vec<_> = command.flags.iter().map(|each| flag(each, has_letters)).collect();
    let mut text = match command.action {
        Action::Group(_) => {
            let name = names.join(" ");
            let options = if is_root { "[global options] " } else { "" };
            format!(
                "NAME:\n   {name} - {}\n\nUSAGE:\n   {name} {options}command [command options] [arguments...]\n\n",
                command.usage
            )
        }
        Action::Run(_) => {
            let name = command.name;
            let options = if flags.is_empty() { "" } else { "[command options] " };
            let end = if flags.is_empty() { "" } else { "\n" };
            format!(
                "NAME:\n   {name} - {}\n\nUSAGE:\n   command {name} {options}[arguments...]\n{end}",
                command.usage
            )
        }
    };
    if is_root {
        text.push_str("VERSION:\n   2.0.5\n\n");
    }
    if let Action::Group(commands) = command.action {
        let help = ("help, h".to_owned(), "Shows a list of commands or help for one command");
        let rows = commands.iter().map(|command| (command.name.to_owned(), command.usage));
        push(
            &mut text,
            format_args!("COMMANDS:\n{}", list(&rows.chain([help]).collect::<Vec<_>>())),
        );
    }
    if !flags.is_empty() {
        let title = if is_root { "GLOBAL OPTIONS" } else { "OPTIONS" };
        push(&mut text, format_args!("{title}:\n{}", list(&flags)));
    }
    localized(text)
}

/// An option's names and default, and what it is for.
fn flag(flag: &Flag, has_letter: bool) -> (String, &'static str) {
    let dashes = if flag.name.len() == 1 { "-" } else { "--" };
    let short = flag.short.filter(|_| has_letter).map_or_default(|short| format!(", -{short}"));
    let default = match (flag.kind, flag.default) {
        (Kind::Bool, _) => String::new(),
        (_, "") => " ".to_owned(),
        (_, default) => format!(" '{default}'"),
    };
    (format!("{dashes}{}{short}{default}", flag.name), flag.usage)
}

/// Two columns, the second of which is aligned with tabs.
fn list(rows: &[(String, &str)]) -> String {
    let width = |left: &str| 3 + left.chars().count();
    let widest = rows.iter().map(|(left, _)| width(left)).max().unwrap_or_default();
    let column = (widest + 1).next_multiple_of(TAB);
    let mut text = String::new();
    for (left, right) in rows {
        let tabs = "\t".repeat((column - width(left)).div_ceil(TAB));
        push(&mut text, format_args!("   {left}{tabs}{right}\n"));
    }
    text + "   \n"
}
