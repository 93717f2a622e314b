//! `gateway` and `grpc-proxy`: etcd's command lines for them. Like etcd's, they read no `ETCD_*` variables, which often belong to
//! a member beside them.

mod flags;
mod grpc;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use proxy::{Discovery, gateway};
use server::config::Url;
use tools::command::{Command, Flag, Invocation, Values, run};
use tools::exit::{ERROR, Failure};
use tools::program::is_quorate;
use tools::session::run_line;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        usage: "gateway <subcommand>",
        short: "Forwards TCP connections to the members of a cluster",
        children: &[Command::leaf("start", "Starts the TCP gateway", run!(start_gateway))
            .flags(flags::GATEWAY)],
        ..Command::NONE
    },
    Command {
        usage: "grpc-proxy <subcommand>",
        short: "Serves many clients in front of a cluster",
        children: &[
            Command::leaf("start", "Starts the gRPC proxy", run!(start_proxy)).flags(flags::PROXY)
        ],
        ..Command::NONE
    },
];
static QUORATE: Command = Command { usage: "quorate", children: COMMANDS, ..Command::NONE };
static ETCD: Command = Command { usage: "etcd", children: COMMANDS, ..Command::NONE };

/// Runs a command line, which does not include the program's name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    run_line(if is_quorate() { &QUORATE } else { &ETCD }, arguments)
}

async fn start_gateway(invocation: Invocation) -> Result<(), Failure> {
    let started = async { gateway::run(gateway_config(values(&invocation)?)?).await };
    started.await.map_err(|error| Failure::new(ERROR, error))
}

async fn start_proxy(invocation: Invocation) -> Result<(), Failure> {
    let started = async { proxy::run(grpc::config(values(&invocation)?)?).await };
    started.await.map_err(|error| Failure::new(ERROR, error))
}

/// etcd ignores arguments, so they must not stop the start. They are often endpoints behind a space.
fn values(invocation: &Invocation) -> Result<&Values, String> {
    for argument in &invocation.arguments {
        let warning = format!(
            "ignoring the argument \"{}\"; lists are separated by commas\n",
            argument.display()
        );
        tools::session::complain(&warning)
            .map_err(|failure| failure.message.unwrap_or_default())?;
    }
    Ok(&invocation.values)
}

fn gateway_config(values: &Values) -> Result<gateway::Config, String> {
    let endpoints = endpoints(values)?.into_iter().map(|endpoint| {
        let bare = endpoint.split_once("://").map_or(&*endpoint, |(_scheme, bare)| bare);
        address(&flags::ENDPOINTS, bare.trim_end_matches('/'))
    });
    Ok(gateway::Config {
        listen: address(&flags::LISTEN, values.text(&flags::LISTEN))?,
        endpoints: endpoints.collect::<Result<_, _>>()?,
        discovery: discovery(values, path(values, &flags::DISCOVERY_CA)),
        retry_delay: values.duration(&flags::RETRY_DELAY),
    })
}

/// Parses `HOST:PORT`. Without a host it stands for all addresses.
fn address(flag: &Flag, text: &str) -> Result<Url, String> {
    let any = if text.starts_with(':') { "0.0.0.0" } else { "" };
    Url::parse(&format!("http://{any}{text}"))
        .map_err(|_invalid| format!("--{}: {text:?} is not of the form HOST:PORT", flag.name))
}

fn endpoints(values: &Values) -> Result<Vec<String>, String> {
    let endpoints = list(values, &flags::ENDPOINTS);
    if endpoints.is_empty() {
        Err("no endpoints found: --endpoints is empty".to_owned())
    } else {
        Ok(endpoints)
    }
}

fn discovery(values: &Values, ca_file: Option<PathBuf>) -> Option<Discovery> {
    Some(Discovery {
        domain: text(values, &flags::DISCOVERY_SRV)?,
        name: values.text(&flags::DISCOVERY_NAME).to_owned(),
        is_insecure: values.bool(&flags::INSECURE_DISCOVERY),
        ca_file,
    })
}

fn list(values: &Values, flag: &Flag) -> Vec<String> {
    values
        .text(flag)
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

fn text(values: &Values, flag: &Flag) -> Option<String> {
    Some(values.text(flag).to_owned()).filter(|text| !text.is_empty())
}

fn path(values: &Values, flag: &Flag) -> Option<PathBuf> {
    text(values, flag).map(PathBuf::from)
}
