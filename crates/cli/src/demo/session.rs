//! Takes the user's orders, and prints each change of the members' states.

use std::io::{BufRead as _, IsTerminal as _};
use std::rc::Rc;
use std::time::Duration;

use client::Client;
use futures_util::future::join_all;
use proto::quoratepb::TimesRequest;
use rustix::process::Signal;
use tokio::sync::mpsc;
use tools::exit::Failure;
use tools::session::print;

use super::CALL_TIMEOUT;
use super::member::{Member, State};
use super::sample::Load;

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
    let foreground = rustix::termios::tcgetpgrp(std::io::stdin());
    foreground.is_ok_and(|group| sys::process::group(None) == Some(group))
}

/// Returns after `quit`. The end of the input does not end it, so that the demo can run in the background.
pub(super) async fn run(
    members: &mut [Member],
    client: &Client,
    load: Option<Rc<Load>>,
) -> Result<(), Failure> {
    let mut lines = read_lines();
    let mut shown = Vec::new();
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
                (jiff::ZonedDateTime::now(), load.as_deref().map_or_default(Load::text));
            print(&format!(
                "{}  {}{load}\n",
                time.strftime("%T"),
                named.collect::<Vec<_>>().join(", ")
            ))?;
            shown = states;
        }
        let line = tokio::select! {
            Some(line) = lines.recv() => line,
            () = tokio::time::sleep(POLL) => continue,
        };
        let line = String::from_utf8_lossy(&line).to_lowercase();
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["q" | "quit" | "exit"] => return Ok(()),
            [] => shown.clear(),
            [order] => print(&obey(members, client, &shown, order, None).await?)?,
            [order, name] => print(&obey(members, client, &shown, order, Some(name)).await?)?,
            _ => print(HELP)?,
        }
    }
}

/// Reads standard input on a thread.
///
/// After Ctrl-Z and `bg`, a read of the terminal would suspend the demo again. With SIGTTIN
/// blocked, the read fails instead, until the demo is back in the foreground.
fn read_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        sys::process::block_signals(&[Signal::TTIN.as_raw()]).expect("a valid signal");
        for line in std::io::stdin().lock().split(b'\n') {
            match line {
                Ok(line) => drop(sender.blocking_send(line)),
                Err(_) if std::io::stdin().is_terminal() => std::thread::sleep(POLL),
                Err(_) => break,
            }
        }
    });
    lines
}

/// Returns why the cluster would not take an empty member back.
async fn rejoin_obstacle(client: &Client) -> Option<String> {
    // This call needs a user with either API's authentication, and leaves no audit line.
    let client = client.with_timeout(CALL_TIMEOUT);
    let error = client.inspect_times(TimesRequest::default()).await.err()?;
    if error.is_user_missing() || error.is_permission_denied() {
        let text = "with authentication, a rejoin needs peer certificates, which the demo lacks. \
                    Run `auth disable` first";
        return Some(text.to_owned());
    }
    Some(error.to_string())
}

/// Returns the reply.
async fn obey(
    members: &mut [Member],
    client: &Client,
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
            if let Some(obstacle) = rejoin_obstacle(client).await {
                return Ok(format!("Nothing was erased: {obstacle}.\n"));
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
