//! The one binary. What it is depends on how it is called:
//!
//! | called as, or with | it is |
//! |---|---|
//! | no subcommand, or only flags; by the name `etcd` | the server |
//! | `help …`, `version` | an answer |
//! | `ctl …`; by the name `etcdctl` | the client |
//! | `utl …`; by the name `etcdutl` | the tool for snapshots and data directories |
//! | `demo …`, `certs …` | a local cluster; certificates for a real one |
//! | `bench …` | the load generator |
//! | `gateway …`, `grpc-proxy …`, also by the name `etcd` | a proxy for TCP or for gRPC |

use std::ffi::OsString;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

/// Returns memory early and takes a fifth less CPU than the system's under this load.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Freed memory goes back to the system within a second, by a thread of the allocator's own; one arena per thread that
/// allocates much is enough.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the allocator reads its configuration from this symbol")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: Option<&'static std::ffi::c_char> =
    // SAFETY: the pointer is to a string literal, which lives for ever and is never written.
    Some(unsafe {
        &*c"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0,narenas:4".as_ptr()
    });

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let name = arguments.first().map(Path::new).and_then(Path::file_name);
    let name = name.and_then(|name| name.to_str()).unwrap_or_default();
    let first = arguments.get(1).and_then(|first| first.to_str());
    match (program(name, first), first) {
        // Processes that the tools start.
        (_, Some(tools::job::guard::ARGUMENT)) => {
            return tools::job::guard::main(arguments[2..].to_vec());
        }
        (_, Some(cli::demo::member::ARGUMENT)) => {
            cli::demo::member::end_with_demo();
            return serve(&[&arguments[..1], &arguments[2..]].concat());
        }
        ("etcdctl", _) => return cli::ctl::main(arguments.into_iter().skip(1)),
        ("etcdutl", _) => return cli::utl::main(arguments.into_iter().skip(1)),
        ("etcd", Some("gateway" | "grpc-proxy")) => {
            return cli::proxy::main(arguments.into_iter().skip(1));
        }
        ("etcd", _) => return serve(&arguments),
        _ => tools::program::speak_as_quorate(),
    }
    match first {
        Some("ctl") => cli::ctl::main(arguments.into_iter().skip(2)),
        Some("utl") => cli::utl::main(arguments.into_iter().skip(2)),
        Some("demo") => cli::demo::main(arguments.into_iter().skip(1)),
        Some("certs") => tools::certs::main(arguments.into_iter().skip(1)),
        Some("bench") => tools::bench::main(arguments.into_iter().skip(1)),
        Some("gateway" | "grpc-proxy") => cli::proxy::main(arguments.into_iter().skip(1)),
        Some("help") => help(&arguments[2..]),
        Some("version") => print(&server::config::own_version()),
        Some(word) if !word.starts_with('-') => {
            let question = text::suggest::question(&cli::similar_commands(word));
            refuse(&format!("unknown command {word:?}{question}"))
        }
        _ => serve(&arguments),
    }
}

/// Returns the program that `name` stands for. Installers add suffixes, as in `etcdctl3` and
/// `etcd-v3.6.0`. Under such a name, Quorate's own commands work too.
fn program<'a>(name: &'a str, first_argument: Option<&str>) -> &'a str {
    let Some(program) = ["etcdctl", "etcdutl", "etcd"].into_iter().find(|it| name.starts_with(it))
    else {
        return name;
    };
    match first_argument {
        Some("ctl" | "utl" | "demo" | "certs" | "bench") => name,
        Some("help" | "version") if program == "etcd" => name,
        _ => program,
    }
}

fn help(topic: &[OsString]) -> ExitCode {
    let Some((topic, rest)) = topic.split_first() else {
        return print(&server::config::overview());
    };
    let of_tool = || std::iter::once("help".into()).chain(rest.iter().cloned());
    match topic.to_string_lossy().as_ref() {
        "ctl" => cli::ctl::main(of_tool()),
        "utl" => cli::utl::main(of_tool()),
        "demo" => cli::demo::main([topic.clone(), "--help".into()].into_iter()),
        "certs" => tools::certs::main([topic.clone(), "--help".into()].into_iter()),
        "bench" => {
            let words = std::iter::once(topic).chain(rest).cloned();
            tools::bench::main(words.chain(["--help".into()]))
        }
        "gateway" | "grpc-proxy" => {
            cli::proxy::main([topic.clone(), "start".into(), "--help".into()].into_iter())
        }
        topic => match server::config::help_on(topic) {
            Some(text) => print(&text),
            None => refuse(&format!("no help on {topic:?}.")),
        },
    }
}

fn print(text: &str) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_closed) => ExitCode::FAILURE,
    }
}

/// Says what is wrong with a command line, with etcd's code for one that it does not understand.
fn refuse(text: &str) -> ExitCode {
    // If printing fails, only the exit code is left.
    let _closed = writeln!(std::io::stderr(), "quorate: {text} See 'quorate --help'.");
    ExitCode::from(1)
}

fn serve(arguments: &[OsString]) -> ExitCode {
    // The libraries of `cargo dev` and of the tests contain failpoints, which only this call arms.
    if cfg!(feature = "failpoints")
        && let Err(error) = gofail::start()
    {
        return refuse(&format!("{error}."));
    }
    let text = |value: &OsString| value.to_string_lossy().into_owned();
    let arguments: Vec<String> = arguments.iter().map(text).collect();
    let environment =
        std::env::vars_os().map(|(name, value)| (text(&name), text(&value))).collect();
    server::server::run(&arguments, &environment)
}
