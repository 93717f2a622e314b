//! Takes the user's orders, and prints each change of the members' states.

use std::io::IsTerminal as _;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::member::{Member, State};
use super::sample::Load;
use crate::exit::Failure;
use crate::session::print;

pub(super) const HELP: &str = "\
Type a word or its first letter, and Enter:
  kill [m2]    kill the leader, or that member
  start [m2]   start the members that are down, or that one
  wipe [m2]    erase the disk of the leader or that member, and let it rejoin
  quit         end the demo, as Ctrl-C does
";
const POLL: Duration = Duration::from_millis(400);

/// Returns whether standard input is a terminal on which the demo is in the foreground.
pub(super) fn has_terminal() -> bool {
    rustix::termios::tcgetpgrp(std::io::stdin()) == Ok(rustix::process::getpgrp())
}

/// Returns after `quit`. The end of the input does not end it, so that the demo can run in the background.
pub(super) async fn run(members: &mut [Member], load: Option<Rc<Load>>) -> Result<(), Failure> {
    let mut lines = BufReader::new(tokio::io::stdin()).split(b'\n');
    let (mut has_input, mut shown) = (true, Vec::new());
    loop {
        for reason in members.iter_mut().filter_map(Member::exit) {
            print(&(reason + "\n"))?;
        }
        let states = join_all(members.iter().map(Member::state)).await;
        if states != shown {
            let named = members
                .iter()
                .zip(&states)
                .map(|(it, state)| format!("{} {}", it.name, state.text()));
            let (time, load) =
                (jiff::Zoned::now(), load.as_deref().map(Load::text).unwrap_or_default());
            print(&format!(
                "{}  {}{load}\n",
                time.strftime("%T"),
                named.collect::<Vec<_>>().join(", ")
            ))?;
            shown = states;
        }
        // A process that reads its terminal from the background is stopped.
        let may_read = has_input && (has_terminal() || !std::io::stdin().is_terminal());
        let line = tokio::select! {
            line = lines.next_segment(), if may_read => line,
            () = tokio::time::sleep(POLL) => continue,
        };
        let Ok(Some(line)) = line else {
            has_input = false;
            continue;
        };
        let line = String::from_utf8_lossy(&line).to_lowercase();
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["q" | "quit" | "exit"] => return Ok(()),
            [] => shown.clear(),
            [order] => print(&obey(members, &shown, order, None)?)?,
            [order, name] => print(&obey(members, &shown, order, Some(name))?)?,
            _ => print(HELP)?,
        }
    }
}

/// Returns the reply.
fn obey(
    members: &mut [Member],
    states: &[State],
    order: &str,
    name: Option<&str>,
) -> std::io::Result<String> {
    let chosen = match name {
        Some(name) => members.iter().position(|it| it.name[1..] == *name.trim_start_matches('m')),
        None => states.iter().position(|state| *state == State::Leader),
    };
    match (order, chosen) {
        ("s" | "start", _) if name.is_none() => members.iter_mut().try_for_each(Member::start)?,
        ("s" | "start", Some(index)) => members[index].start()?,
        ("k" | "kill", Some(index)) => {
            members[index].kill()?;
            return Ok(format!("Killed {}. Type start to bring it back.\n", members[index].name));
        }
        ("w" | "wipe", Some(index)) => {
            let others_vote =
                states.iter().enumerate().all(|(at, state)| at == index || state.votes());
            if !others_vote || members.len() < 3 {
                return Ok("Nothing was erased: a rejoin needs at least two other members, and all of them healthy.\n".to_owned());
            }
            members[index].wipe()?;
            return Ok(format!(
                "Erased the disk of {}. It copies the data from the others, and votes again 10 s later.\n",
                members[index].name
            ));
        }
        ("s" | "start" | "k" | "kill" | "w" | "wipe", None) => {
            return Ok(format!("Name a member from m1 to m{}.\n", members.len()));
        }
        _ => return Ok(HELP.to_owned()),
    }
    Ok(String::new())
}
