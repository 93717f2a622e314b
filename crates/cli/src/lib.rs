//! The commands: `ctl` talks to a cluster as etcdctl does, `utl` works on files as etcdutl does,
//! `proxy` starts the gateway and the gRPC proxy, and `demo` runs a local cluster.
//!
//! [`ctl::main`] and [`utl::main`] are the whole tools: they are given the arguments after the program's name and
//! return the status to exit with. Options, texts and outputs are those of etcd's tools, so that scripts do not notice.

mod completion;
pub mod ctl;
pub mod demo;
pub mod proxy;
pub mod utl;

use clap::CommandFactory as _;
use tools::{bench, certs, command};

/// Returns the command lines of `quorate` that begin with a command whose name is near to `word`.
pub fn similar_commands(word: &str) -> Vec<String> {
    let tools = [("ctl", &ctl::ROOT), ("utl", &utl::ROOT)];
    let similar = tools.into_iter().flat_map(|(tool, root)| {
        let names = root.children.iter().map(command::Command::name);
        text::suggest::similar(word, names).into_iter().map(move |name| (tool, name))
    });
    let mut similar: Vec<_> = similar.collect();
    if similar.iter().any(|(_, name)| *name == word) {
        similar.retain(|(_, name)| *name == word);
    } else {
        let own =
            ["bench", "certs", "ctl", "demo", "gateway", "grpc-proxy", "help", "utl", "version"];
        let own = own.into_iter().filter(|name| word.starts_with(&name[..1]));
        if let Some(name) = text::suggest::similar(word, own).first() {
            return vec![format!("'quorate {name}'")];
        }
    }
    similar.into_iter().map(|(tool, name)| format!("'quorate {tool} {name}'")).collect()
}

/// Returns all commands and flags of `quorate`, for the completion of a shell.
fn described() -> clap::Command {
    use completion::described;
    clap::Command::new("quorate")
        .args(server::config::flag_names().map(|name| clap::Arg::new(name).long(name)))
        .subcommands([described(&ctl::ROOT).name("ctl"), described(&utl::ROOT).name("utl")])
        .subcommands([demo::Options::command(), certs::Options::command()])
        .subcommands(bench::command::ROOT.children.iter().chain(proxy::COMMANDS).map(described))
}
