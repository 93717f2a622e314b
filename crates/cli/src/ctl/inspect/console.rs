//! `console`.

use std::net::Ipv4Addr;

use tokio::net::TcpListener;
use tokio::task::LocalSet;
use tools::command::{Command, Flag, Invocation, run};
use tools::console::Console;
use tools::exit::{ERROR, Failure};
use tools::inspect::cluster::Cluster;
use tools::inspect::name::escaped;
use tools::session::signal::Interruption;
use tools::session::{complain, print};

use super::{HIDE, SHOW_SECRETS, command, secrets};

const ALLOW_WRITES: Flag =
    Flag::switch("allow-writes", "Let the page change and delete single keys");
const PORT: Flag = Flag::int("port", "The port on 127.0.0.1 (default: a free one)");

pub(crate) const CONSOLE: Command =
    command("console", "Shows the cluster in a browser on this machine", run!(run))
        .example("  etcdctl console\n  etcdctl console --allow-writes --hide /app/passwords/")
        .flags(&[ALLOW_WRITES, HIDE, PORT, SHOW_SECRETS]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let ([], values) = (invocation.texts("console takes no arguments")?, &invocation.values);
    let port = u16::try_from(values.int(&PORT))
        .map_err(|_range| Failure::bad_arguments("--port takes 0 to 65535"))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.map_err(|error| {
        Failure::new(ERROR, format!("cannot listen on port {port}: {error}; choose another --port"))
    })?;
    let cluster = Cluster::new(&invocation)?;
    if let Err(problem) = cluster.survey().await {
        // Fails for a wrong endpoint or password. A user who only may not ask for the status can still read keys.
        cluster.context.client().await?;
        complain(&format!("Warning: {}\n", problem.0))?;
    }
    let mode = if values.bool(&ALLOW_WRITES) { "writes allowed" } else { "read-only" };
    let user = cluster.user().map_or_default(|user| format!(", as {}", escaped(user.as_bytes())));
    let console = Console::new(cluster, secrets(values), values.bool(&ALLOW_WRITES))?;
    let mut interruption = Interruption::catch()?;
    print(&format!(
        "Open http://{}/#token={}  ({mode}{user}). Ctrl-C ends it.\n",
        listener.local_addr()?,
        console.token()
    ))?;
    let tasks = LocalSet::new();
    tasks.spawn_local(console.serve(listener));
    tasks.run_until(interruption.wait()).await;
    Ok(())
}
