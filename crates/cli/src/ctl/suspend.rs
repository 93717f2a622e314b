//! `user suspend` and `user resume`.

use machine::rules::{Subject, suspension_key};
use proto::etcdserverpb::{AuthStatusRequest, AuthUserGetRequest, DeleteRangeRequest, PutRequest};
use tools::command::{Command, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::inspect::cluster::Cluster;
use tools::printer::Auth;

use super::prefix::note;
use super::prefix::stored::explained;

pub(super) const SUSPEND: Command = Command {
    is_exact: true,
    ..Command::leaf(
        "suspend <user name>",
        "Refuses all calls of a user, and ends its streams",
        run!(suspend),
    )
};
pub(super) const RESUME: Command = Command {
    is_exact: true,
    ..Command::leaf("resume <user name>", "Ends the suspension of a user", run!(resume))
};

async fn suspend(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("user suspend needs the name of one user")?;
    let key = suspension_key(name.as_bytes());
    Subject::of_key(&key).map_err(Failure::bad_arguments)?;
    let cluster = Cluster::new(&invocation)?;
    let client = cluster.context.hurried_client().await?;
    if !client.auth_status(AuthStatusRequest {}).await.map_err(explained)?.enabled {
        let text = "authentication is disabled, so no call has a user; see `auth enable`";
        return Err(Failure::new(ERROR, text));
    }
    client.user_get(AuthUserGetRequest { name: name.clone() }).await.map_err(explained)?;
    let notes = cluster.prefixes().await?.notes;
    let put = PutRequest { key, value: "{}".into(), ..PutRequest::default() };
    let answer = cluster.context.hurried_client().await?.put(put).await.map_err(explained)?;
    note(&notes)?;
    cluster.context.show(&Auth::Changed(answer.header, format!("User {name} suspended")))
}

async fn resume(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("user resume needs the name of one user")?;
    let context = Cluster::new(&invocation)?.context;
    let delete = DeleteRangeRequest { key: suspension_key(name.as_bytes()), ..Default::default() };
    let answer = context.hurried_client().await?.delete_range(delete).await.map_err(explained)?;
    if answer.deleted == 0 {
        let text = format!("the user {name:?} is not suspended; `prefix list` names those who are");
        return Err(Failure::new(ERROR, text));
    }
    context.show(&Auth::Changed(answer.header, format!("User {name} resumed")))
}
