//! Combines the sources to a [`Config`]. Checks are done in etcd's order, because the first error is reported.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use process::logging::{Level, Notice};

use super::exit::Exit;
use super::flag::variable;
use super::report::{Sources, report};
use super::values::Values;
use super::{
    Config, command_line, environment, file, help, ignored, notices, old_names, resolve,
    restrictions, root, secrets, table, validate,
};

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// A valid configuration with its log lines.
#[derive(Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// Lines for the log, in order; log them with [`process::logging::Logger::notices`].
    pub notices: Vec<Notice>,
    /// With `--check-settings`, how the process ends if the dry run of the start succeeds.
    pub report: Option<Exit>,
}

/// Loads the configuration; `arguments` begin with the program's name.
///
/// An [`Exit`] is not always an error: `--help` and `--version` end here, too.
pub fn load(arguments: &[String], environment: &Environment) -> Result<Loaded, Exit> {
    let mut notices = Vec::new();
    // Only the command line counts: as a variable of a service, it would prevent every start.
    let line = command_line::parse(arguments.get(1..).unwrap_or_default());
    let checked = line.ok().map(|line| line.values).filter(|line| line.bool("check-settings"));
    match (gather(arguments, environment, default_host, &mut notices), checked) {
        (Ok((config, _)), None) => Ok(Loaded { config, notices, report: None }),
        (Ok((config, values)), Some(line)) => {
            let sources = Sources { values: &values, command_line: &line, environment };
            Ok(Loaded { report: Some(report(&config, &sources, &notices)), config, notices })
        }
        (Err(exit), None) => Err(exit.after(notices)),
        (Err(exit), Some(_)) => Err(exit.without_log()),
    }
}

/// Whether the program is called `etcd` or, say, `etcd-v3.6.0`: scripts may then read its output.
pub fn is_called_etcd(arguments: &[String]) -> bool {
    let name = arguments.first().map(Path::new).and_then(Path::file_name);
    name.is_none_or(|name| name.as_encoded_bytes().starts_with(b"etcd"))
}

/// [`load`], with the one question to the machine as an argument.
pub(super) fn gather(
    arguments: &[String],
    environment: &Environment,
    default_host: fn() -> Option<IpAddr>,
    notices: &mut Vec<Notice>,
) -> Result<(Config, Values), Exit> {
    check_architecture(environment, notices)?;
    let is_etcd = is_called_etcd(arguments);
    let given = arguments.get(1..).unwrap_or_default();
    let line = command_line::parse(given).map_err(|stop| exit_of(stop, is_etcd))?;
    let shown = secrets::loggable_arguments(arguments);
    let running = Notice::new(Level::Info, "Running: ").with("args", shown.clone()).detail();
    if let Some(positional) = line.positional {
        notices.push(running);
        if !shown.contains(&positional) {
            return Err(Exit::invalid("a word with a secret is no flag; check dashes and quotes"));
        }
        let hint =
            if line.values.is_given("config") { "; did you mean --config-file?" } else { "" };
        return Err(Exit::invalid(format!("{positional:?} is not a valid flag{hint}")));
    }
    let mut values = line.values;
    if values.bool("version") {
        return Err(Exit::answer(if is_etcd { help::version() } else { help::own_version() }));
    }
    let path = config_file(&values, environment);
    let from_command_line = path.is_empty();
    let sourced = if from_command_line {
        environment::apply(&mut values, environment, notices).and_then(|()| {
            restrictions::check_variables(environment, &values).map_err(Exit::invalid)
        })
    } else {
        file::read(Path::new(&path), notices).and_then(|from_file| {
            let line = std::mem::replace(&mut values, from_file);
            add_to_file(&mut values, &line, environment, notices)?;
            ignored::warn_of_replaced(&line, environment, &values, notices);
            restrictions::check_replaced(&line, environment, &values).map_err(Exit::invalid)
        })
    };
    let checked = sourced
        .and_then(|()| old_names::apply(&mut values, notices).map_err(Exit::invalid))
        .and_then(|()| validate::check(&values, from_command_line, notices));
    if checked.is_ok() && !from_command_line {
        notices.push(
            Notice::new(
                Level::Info,
                "loaded server configuration, other configuration command line flags and environment \
                 variables will be ignored if provided",
            )
            .with("path", path),
        );
    }
    if checked.as_ref().err().is_none_or(Exit::is_refusal) {
        notices.push(running);
    }
    checked?;
    notices::warn_deprecated(&values, notices);
    let mut config = resolve::config(&values, from_command_line, default_host, notices)?;
    validate::check_start(&config, notices).map_err(Exit::start_failed)?;
    restrictions::check_listeners(&config, notices).map_err(Exit::invalid)?;
    config.auth.refusal_if_open = root::bitnami_refusal(&values, environment, notices);
    ignored::warn_of_values(&values, environment, notices);
    notices::warn_retention(&values, notices);
    notices::warn_unusual(&config, notices);
    Ok((config, values))
}

/// Applies Quorate's own flags and variables where the `file` is silent. A file that was written for etcd has none of them, and
/// the packages and guides set them as variables.
fn add_to_file(
    file: &mut Values,
    line: &Values,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Result<(), Exit> {
    file.end_file();
    let mut variables = Environment::new();
    for flag in table::beside_file() {
        if file.is_given(flag.name) {
            continue;
        }
        let key = variable(flag.name);
        variables.extend(environment.get(&key).map(|text| (key, text.clone())));
        if line.is_given(flag.name) {
            file.put(flag.name, line.value(flag.name));
            file.mark(flag.name);
        }
    }
    environment::apply(file, &variables, notices)
}

fn config_file(line: &Values, environment: &Environment) -> String {
    let from_flag = line.text("config-file");
    match environment.get("ETCD_CONFIG_FILE") {
        Some(variable) if from_flag.is_empty() => variable.clone(),
        _ => from_flag,
    }
}

fn exit_of(stop: command_line::Stop, is_etcd: bool) -> Exit {
    match stop {
        command_line::Stop::Help if is_etcd => Exit::help(),
        command_line::Stop::Help => Exit::answer(help::overview()),
        command_line::Stop::Mistake(mistake) if is_etcd => {
            Exit::syntax(&mistake.in_words_of_etcd())
        }
        command_line::Stop::Mistake(mistake) => {
            Exit::plain(2, &format!("quorate: {}", mistake.in_own_words()))
        }
    }
}

/// Refuses untested processor architectures unless the environment allows them, as etcd does.
fn check_architecture(environment: &Environment, notices: &mut Vec<Notice>) -> Result<(), Exit> {
    let architecture = help::architecture(std::env::consts::ARCH);
    if matches!(architecture, "amd64" | "arm64" | "ppc64le" | "s390x") {
        return Ok(());
    }
    if environment.get("ETCD_UNSUPPORTED_ARCH").is_some_and(|allowed| allowed == architecture) {
        notices.push(
            Notice::new(
                Level::Info,
                "running etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is set",
            )
            .with("arch", architecture),
        );
        return Ok(());
    }
    Err(Exit::fatal(
        Notice::new(
            Level::Error,
            "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set",
        )
        .with("arch", architecture),
    ))
}

/// Returns the address of the interface with the default route, or `None` without one.
///
/// Connecting a datagram socket sends nothing; the kernel only selects the route.
fn default_host() -> Option<IpAddr> {
    let routes = [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")];
    routes.into_iter().find_map(|(local, remote)| {
        let socket = std::net::UdpSocket::bind(local).ok()?;
        socket.connect(remote).ok()?;
        let address = socket.local_addr().ok()?.ip();
        (!address.is_unspecified() && !address.is_loopback()).then_some(address)
    })
}
