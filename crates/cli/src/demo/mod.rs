//! `quorate demo`: a cluster on this machine, for a first try and for the tests of applications.

mod directory;
pub mod member;
mod sample;
mod session;

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser as _;
use client::{Client, Config};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;
use tools::console::Console;
use tools::exit::{Failure, INTERRUPTED};
use tools::inspect::cluster::Cluster;
use tools::inspect::value::Secrets;
use tools::job::{End, Job};
use tools::printer::{Format, Printer};
use tools::session::context::Context;
use tools::session::signal::Interruption;
use tools::session::{exit_code, print, run_to_end};
use tools::wording::{counted, shell_word};

use directory::Directory;
use member::Member;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a cluster on this machine, with sample keys, a light load and the console
#[derive(clap::Parser)]
#[command(name = "demo", bin_name = "quorate demo", after_help = session::HELP)]
pub(crate) struct Options {
    /// The number of members [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=6))]
    members: Option<u16>,
    /// Keep the data in this directory, so that the next demo there has the same keys and ports
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Serve clients on 2379, 22379, 32379 and so on, not on free ports
    #[arg(long)]
    fixed_ports: bool,
    /// Write no sample keys, and make no load
    #[arg(long)]
    empty: bool,
    /// Give each member a further flag, as in --flag=--enable-v2
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    flags: Vec<String>,
    #[arg(
        last = true,
        help = "Run this command against the cluster, with ETCDCTL_ENDPOINTS set and without the \
            sample load, and exit with its status"
    )]
    command: Vec<OsString>,
}

/// Runs a command line that begins with `demo`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let options = Options::parse_from(arguments);
    exit_code(run_to_end(Box::pin(async move {
        LocalSet::new().run_until(Box::pin(run(options))).await
    })))
}

async fn run(options: Options) -> Result<(), Failure> {
    let mut interruption = Interruption::catch()?;
    // The members are dropped first, so they have exited when the directory is removed.
    let directory = Directory::open(&options)?;
    let mut members = Member::start_all(&directory, &options)?;
    let config = Config::new(members.iter().map(|member| member.endpoint.clone()).collect());
    let ready = async {
        member::until_serving(&mut members, directory.is_new).await?;
        let client = Client::open(config.clone())?;
        if directory.is_new && !options.empty {
            sample::write_keys(&client).await?;
        }
        Ok::<_, Failure>(client)
    };
    let client = tokio::select! {
        client = ready => client?,
        () = interruption.wait() => return Err(Failure::silent(INTERRUPTED)),
    };
    let endpoints = config.endpoints.join(",");
    if !options.command.is_empty() {
        let variables = [("ETCDCTL_ENDPOINTS", endpoints.as_ref())];
        let mut job = Job::start(&options.command, &variables, None)?;
        return match job.wait(&mut interruption).await? {
            End::Exited(result) => result,
            End::Overdue => unreachable!("the job has no deadline"),
        };
    }

    if let Some(warning) = server::config::BUILD_WARNING {
        print(&format!("Note: {warning}.\n"))?;
    }
    let console = serve_console(config).await?;
    let program = shell_word(&std::env::args_os().next().unwrap_or_default().to_string_lossy());
    let kept = if options.dir.is_some() { "" } else { ", until the demo ends" };
    print(&format!(
        "A cluster of {} is ready. Try in another shell:\n\nexport ETCDCTL_ENDPOINTS={endpoints}\n{program} ctl get /demo/ --prefix\n\n\
         Console: {console}\nData and logs: {}{kept}\n\n{}\n",
        counted(members.len() as u64, "member"),
        directory.path.display(),
        session::HELP
    ))?;
    let load = (!options.empty).then(|| sample::Load::start(client.clone()));
    // A closed terminal ends the demo in order. Without one, `nohup` may want the signal ignored.
    let mut hangups = session::has_terminal().then(|| signal(SignalKind::hangup())).transpose()?;
    tokio::select! {
        ended = session::run(&mut members, &client, load) => ended,
        () = interruption.wait() => Ok(()),
        Some(()) = async { hangups.as_mut()?.recv().await } => Ok(()),
    }
}

/// Returns the address of the page.
async fn serve_console(config: Config) -> Result<String, Failure> {
    // The variables of `ctl` are not read: they may name a real cluster.
    let printer = Printer { format: Format::Simple, is_hex: false, values_only: false };
    let context = Context {
        config,
        binding: Some(client::Binding::default()),
        printer,
        command_timeout: CALL_TIMEOUT,
        is_timeout_given: false,
    };
    let console = Console::new(Cluster::of(context), Secrets::default(), true)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = format!("http://{}/#token={}", listener.local_addr()?, console.token());
    tokio::task::spawn_local(console.serve(listener));
    Ok(address)
}
