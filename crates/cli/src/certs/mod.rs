//! `quorate certs`: the CAs, certificates and settings of a cluster with TLS.
//!
//! All files are made in memory first, so a refused command writes nothing. No key is ever replaced.

mod authority;
mod folder;
mod settings;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser as _;

use crate::exit::{ERROR, Failure};
use crate::session::{exit_code, print};
use crate::text::time;
use authority::{Authority, CLIENT_CA, PEER_CA, Subject};
use folder::Folder;

const EXAMPLES: &str = "\
Examples:
  quorate certs m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root,app
  quorate certs m1 m2 m3 --client root    three members on this machine
  quorate certs m4=10.0.0.4,etcd.example  one more member, with a second name
  quorate certs --renew m1 --client app";
/// Words that would otherwise become the names of members.
const MISTAKEN_COMMANDS: [&str; 8] =
    ["add", "client", "create", "generate", "help", "init", "list", "renew"];
const LOOPBACK: &str = "127.0.0.1";

/// Makes the CAs, certificates and settings of a cluster with TLS
#[derive(clap::Parser)]
#[command(name = "certs", bin_name = "quorate certs", after_help = EXAMPLES, arg_required_else_help = true)]
pub(crate) struct Options {
    /// Members with their addresses and host names. Other members use the first one
    #[arg(value_name = "NAME[=HOST,...]", value_parser = parse_member, required_unless_present = "clients")]
    members: Vec<Member>,
    /// Clients. With authentication, the name is the user
    #[arg(long = "client", value_name = "NAME,...", value_delimiter = ',', value_parser = parse_name)]
    clients: Vec<String>,
    /// The directory of all files
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// For how long the certificates are valid. The CAs are valid for ten years
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Replace existing certificates. They keep their keys and hosts, and get the given hosts too
    #[arg(long)]
    renew: bool,
}

#[derive(Clone)]
struct Member {
    name: String,
    hosts: Vec<String>,
}

/// Runs a command line that begins with `certs`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let options = Options::parse_from(&arguments);
    let report = check_order(&arguments).and_then(|()| run(&options));
    exit_code(report.map_err(|error| Failure::new(ERROR, error)).and_then(|text| print(&text)))
}

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Refuses `--client root app`, in which the last name could mean a client or a member.
fn check_order(arguments: &[OsString]) -> Result<()> {
    for words in arguments.windows(3).filter(|words| words[0] == "--client") {
        if let Ok(name) = parse_name(&words[2].to_string_lossy()) {
            return Err(format!("{name} could be a client or a member; join clients with commas, and name members before --client").into());
        }
    }
    Ok(())
}

fn run(options: &Options) -> Result<String> {
    let mut folder = Folder::new(&options.dir)?;
    check_names(options, &folder)?;
    let mut expiry = i64::MAX;
    let client_ca = Authority::open(&mut folder, CLIENT_CA)?;
    for name in &options.clients {
        expiry = client_ca.issue(&mut folder, name, Subject::Client, options.days)?;
    }
    if !options.members.is_empty() {
        let peer_ca = Authority::open(&mut folder, PEER_CA)?;
        for Member { name, hosts } in &options.members {
            // Connections between members on one machine come from the loopback address.
            let mut all = BTreeSet::from([LOOPBACK.to_owned(), "localhost".to_owned()]);
            all.extend(hosts.iter().cloned());
            if options.renew {
                all.extend(authority::hosts(&folder, name)?);
            }
            let server = client_ca.issue(&mut folder, name, Subject::Server(&all), options.days)?;
            let peer = peer_ca.issue(
                &mut folder,
                &format!("{name}-peer"),
                Subject::Peer(&all),
                options.days,
            )?;
            expiry = server.min(peer);
        }
    }
    let advice = if options.renew {
        "Copy the new .pem files to their machines. Members read them again within five seconds.\nThe .env files keep their addresses.\n"
            .to_owned()
    } else {
        settings::add(&mut folder, &options.members, &options.clients)?
    };
    folder.save()?;
    Ok(format!(
        "{advice}\nThe certificates expire at {}. Renew them before that with --renew.\n",
        time(expiry * 1000)
    ))
}

fn check_names(options: &Options, folder: &Folder) -> Result<()> {
    let members = options.members.iter().map(|member| (&member.name, true));
    let mut seen = BTreeSet::new();
    for (name, is_member) in members.chain(options.clients.iter().map(|name| (name, false))) {
        let exists = folder.has(&format!("{name}.pem"));
        let was_member = folder.has(&format!("{name}-peer.pem"));
        let problem = match (exists, options.renew) {
            _ if !seen.insert(name.to_lowercase()) => "is named twice",
            (false, false) if is_member && MISTAKEN_COMMANDS.contains(&name.as_str()) => {
                "is no command of `quorate certs`; see --help"
            }
            (true, false) => "has a certificate; leave it out, or renew it with --renew",
            (false, true) => "has no certificate to renew; check the name and --dir",
            (true, true) if is_member && !was_member => "is a client; name it with --client",
            (true, true) if !is_member && was_member => "is a member; name it without --client",
            _ => continue,
        };
        return Err(
            format!("{name} {problem}. Nothing was written to {}", options.dir.display()).into()
        );
    }
    Ok(())
}

fn parse_name(name: &str) -> std::result::Result<String, &'static str> {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "-_.@:".contains(letter);
    if !name.starts_with(char::is_alphanumeric) || !name.chars().all(is_allowed) || name.len() > 59
    {
        return Err(
            "a name begins with a letter or digit, and has up to 59 of those and of - _ . @ :",
        );
    }
    if name.ends_with("-peer") || [CLIENT_CA, PEER_CA].contains(&name) {
        return Err("that is the name of another file in the directory");
    }
    Ok(name.to_owned())
}

fn parse_member(text: &str) -> std::result::Result<Member, String> {
    let Some((name, list)) = text.split_once('=') else {
        // Whoever writes only an address or a full host name does not mean this machine.
        let hosts =
            Vec::from_iter(text.contains(['.', ':']).then(|| parse_host(text)).transpose()?);
        return Ok(Member { name: parse_name(text)?, hosts });
    };
    if list.starts_with('*') {
        return Err("other members cannot connect to a wildcard; put another host first".to_owned());
    }
    let hosts = list.split(',').map(parse_host).collect::<std::result::Result<_, _>>()?;
    Ok(Member { name: parse_name(name)?, hosts })
}

fn parse_host(text: &str) -> std::result::Result<String, String> {
    let host = text.trim().trim_matches(['[', ']']).to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_name = host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label)
        && host.contains(char::is_alphabetic);
    match host.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if is_name => Ok(host),
        _ => Err(format!(
            "{text:?} is no address or host name of a machine; give it without scheme and port"
        )),
    }
}
