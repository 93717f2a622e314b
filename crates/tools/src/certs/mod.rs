//! `quorate certs`: the CAs, certificates and settings of a cluster with TLS.
//!
//! All files are made in memory first, so a refused command writes nothing. A key is replaced only
//! after it was revoked.

mod authority;
mod folder;
mod issue;
mod list;
mod names;
mod record;
mod revoke;
mod rotate;
mod settings;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser as _;

use crate::exit::{ERROR, Failure};
use crate::session::{exit_code, print};
use folder::Folder;
use names::{Member, parse_member, parse_name};
use record::Record;

const EXAMPLES: &str = "\
Examples:
  quorate certs m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root,app --auth
  quorate certs m1 m2 m3 --client root    three members on this machine
  quorate certs m4=10.0.0.4,etcd.example  one more member, with a second name
  quorate certs --list
  quorate certs --renew                   all that are not revoked
  quorate certs --renew m1 --client app
  quorate certs --revoke app
  quorate certs --new-ca                  then --renew, then --drop-old-ca";

/// Makes, lists, renews and revokes the certificates of a cluster with TLS
#[derive(Debug, clap::Parser)]
#[command(name = "certs", bin_name = "quorate certs")]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
#[expect(clippy::struct_excessive_bools, reason = "they are switches of a command line")]
pub struct Options {
    /// Members, each with its IP addresses and host names. The first HOST goes into its URLs
    #[arg(value_name = "NAME[=HOST,...]", value_parser = parse_member)]
    #[arg(required_unless_present_any =
        ["clients", "renew", "revoke", "list", "new_ca", "drop_old_ca"])]
    members: Vec<Member>,
    /// Clients to make certificates for. With authentication, NAME is the user name
    #[arg(long = "client", value_name = "NAME,...", value_delimiter = ',')]
    #[arg(value_parser = parse_name)]
    clients: Vec<String>,
    /// Enable authentication before a new cluster serves its first request. Needs the client root
    #[arg(long, requires = "members", conflicts_with_all = ["renew", "revoke", "list"])]
    auth: bool,
    /// The directory for all files. The settings name files by their path in it
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Days for which the certificates are valid [default: 365; a renewal keeps each lifetime]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: Option<u32>,
    /// Renew the named certificates, or all if none is named. Keys and hosts are kept, and any
    /// given hosts are added
    #[arg(long)]
    renew: bool,
    /// Revoke all certificates and keys that these clients or members have ever had
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', num_args = 1..)]
    #[arg(conflicts_with_all = ["members", "clients", "days", "renew"])]
    revoke: Vec<String>,
    /// Show all certificates with their states and expiry dates
    #[arg(long, conflicts_with_all = ["members", "clients", "days", "renew", "revoke"])]
    list: bool,
    /// Add new CAs beside the old ones, and sign with them from now on
    #[arg(long, conflicts_with_all = ["members", "clients", "days", "renew", "revoke", "list"])]
    new_ca: bool,
    /// Stop trusting the old CAs, once all certificates are renewed
    #[arg(long, conflicts_with_all = ["members", "clients", "days", "renew", "revoke", "list"])]
    #[arg(conflicts_with = "new_ca")]
    drop_old_ca: bool,
}

/// Runs a command line that begins with `certs`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let options = Options::parse_from(&arguments);
    let report = check_order(&arguments).and_then(|()| run(options));
    exit_code(report.map_err(|error| Failure::new(ERROR, error)).and_then(Report::print))
}

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Refuses `--client root app`, in which the last name could mean a client or a member.
fn check_order(arguments: &[OsString]) -> Result<()> {
    for words in arguments.windows(3).filter(|words| words[0] == "--client") {
        if let Ok(name) = parse_name(&words[2].to_string_lossy()) {
            return Err(format!(
                "{name} could be a client or a member; join clients with commas, and \
                 name members before --client"
            )
            .into());
        }
    }
    Ok(())
}

fn run(options: Options) -> Result<Report> {
    let mut folder = Folder::open(&options.dir)?;
    let mut record = Record::read(&folder)?;
    if options.list {
        list::run(&folder, &record)
    } else if options.new_ca {
        rotate::add_new(&mut folder, &mut record)
    } else if options.drop_old_ca {
        rotate::drop_old(&mut folder, &mut record)
    } else if options.revoke.is_empty() {
        issue::run(&mut folder, &mut record, options)
    } else {
        revoke::run(&mut folder, &mut record, &options.revoke)
    }
}

/// What a command has done.
#[derive(Default)]
struct Report {
    text: String,
    /// Why the command may lack its effect, although it has written all that it could.
    unfinished: Vec<String>,
}

impl Report {
    fn say(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    fn print(self) -> std::result::Result<(), Failure> {
        print(&self.text)?;
        if self.unfinished.is_empty() {
            return Ok(());
        }
        let causes = self.unfinished.join("\n");
        Err(Failure::new(ERROR, format!("the files are written, but more is needed:\n{causes}")))
    }
}
