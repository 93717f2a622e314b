//! `auth import`: makes the users and roles of a cluster those of a file.

use std::path::Path;

use serde::Serialize;
use tools::command::{Command, Flag, Invocation, Kind, Values, run};
use tools::exit::{ERROR, Failure};
use tools::offer;
use tools::session::context::Context;
use tools::session::signal::Interruption;
use tools::session::{complain, log, print};
use tools::transfer::{Format, STANDARD};
use tools::wording::{counted, is_json, shell_word};

use super::ROOT;
use super::file::{File, Login};
use super::limits::LimitPlan;
use super::remote::{LoginResult, Remote, Status, TRIAL};
use super::state::{State, TEMPORARY};
use super::steps::{Step, Steps};
use crate::ctl::prefix::FORCE;
use crate::ctl::transfer::{APPLY, DELETE_MOST};

const DELETE: Flag =
    Flag::switch("delete", "Delete and revoke what the file lacks, except the user and role root");
const REV: Flag = Flag::with(
    "rev",
    Kind::Uint,
    "0",
    "Fail if users or roles have changed since this auth revision, which a dry run prints",
);
const SET_PASSWORDS: Flag = Flag::switch(
    "set-passwords",
    "While authentication is disabled, set all passwords of the file, because they cannot be \
     compared",
);

pub(super) const IMPORT: Command = Command {
    is_exact: true,
    ..Command::leaf(
        "import <path>",
        "Sets users, roles and limits from a YAML or JSON file",
        run!(import),
    )
    .example(
        "  etcdctl auth import users.yaml --delete --apply

  roles:
    app:
      - {access: readwrite, prefix: /app/}
  users:
    app: {roles: [app], password-env: APP_PASSWORD}",
    )
    .flags(&[APPLY, DELETE, DELETE_MOST, FORCE, REV, SET_PASSWORDS])
};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    auth_revision: Option<u64>,
    changes: Vec<String>,
    /// The further changes that `--delete` would make.
    extra: Vec<String>,
    notes: Vec<String>,
    written: bool,
}

struct Plan {
    remote: Remote,
    file: File,
    status: Status,
    current: State,
    target: State,
    steps: Steps,
    limits: Option<LimitPlan>,
    report: Report,
}

async fn import(invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.texts("give one file of users and roles, or - for standard input")?;
    let values = &invocation.values;
    // The client would warn of each password that differs.
    if !values.is_set("debug") {
        log::start_quietly();
    }
    let context = Context::new(&invocation)?;
    let is_json = is_json(context.printer.format)?;
    let format = Format::of(Path::new(&path)).filter(|it| *it == Format::Json && path != STANDARD);
    let file = File::read(Path::new(&path), format.unwrap_or(Format::Yaml));
    let file = file.map_err(|error| Failure::new(ERROR, format!("{path}: {error}")))?;
    let mut plan = Plan::new(Remote::connect(context).await?, file, values.bool(&DELETE)).await?;
    plan.check(values)?;
    plan.compare_passwords(values.bool(&SET_PASSWORDS)).await?;
    plan.report.changes = plan.steps.changes().iter().map(ToString::to_string).collect();
    Box::pin(plan.compare_limits(&invocation)).await?;
    if !is_json {
        print(&plan.report.text())?;
    }
    for note in &plan.report.notes {
        complain(&format!("Note: {note}.\n"))?;
    }
    let last_line = if plan.report.changes.is_empty() {
        String::new()
    } else if values.bool(&APPLY) {
        Box::pin(plan.apply()).await?;
        format!("Wrote {}.\n", counted(plan.report.changes.len() as u64, "change"))
    } else {
        plan.next_step(values, &path)
    };
    print(&if is_json { serde_json::json!(plan.report).to_string() + "\n" } else { last_line })
}

impl Plan {
    async fn new(remote: Remote, file: File, deletes: bool) -> Result<Self, Failure> {
        let explained = |error: client::Error| {
            if error.is_permission_denied() || error.is_user_missing() {
                return refusal(&format!("{error}; this command needs a user with the role root"));
            }
            Failure::from(error)
        };
        let status = remote.status().await.map_err(explained)?;
        let current = remote.state().await.map_err(explained)?;
        let exact = file.state.clone().keeping_root(&current);
        let target = if deletes { exact.clone() } else { file.state.clone().keeping_all(&current) };
        let extra: Vec<String> =
            Steps::between(&target, &exact).changes().iter().map(ToString::to_string).collect();
        let report = Report { auth_revision: status.revision, extra, ..Report::default() };
        let steps = Steps::between(&current, &target);
        Ok(Self { remote, file, status, current, target, steps, limits: None, report })
    }

    fn check(&mut self, values: &Values) -> Result<(), Failure> {
        let expected = values.unsigned(&REV);
        if expected != 0 && self.status.revision != Some(expected) {
            let why = format!("the auth revision is not {expected}; compare again without --rev");
            return Err(refusal(&why));
        }
        for (role, line) in &self.file.role_lines {
            if role != ROOT && !self.target.roles.contains_key(role) {
                return Err(refusal(&format!("line {line}: add the role {role:?} to `roles`")));
            }
        }
        for user in self.target.users.keys() {
            if !self.current.users.contains_key(user) && !self.file.logins.contains_key(user) {
                let why = format!("the new user {user:?} needs a password, or `no-password: true`");
                return Err(refusal(&why));
            }
        }
        if let Some(caller) = self.remote.caller()
            && self.current.has_role(&caller, ROOT)
            && !self.target.has_role(&caller, ROOT)
        {
            return Err(refusal(&format!(
                "your user {caller:?} would lose the role root; run the command as a user who \
                 keeps that role"
            )));
        }
        if self.deletes_most() && !values.bool(&DELETE_MOST) {
            let why = "this deletes most users or most roles; check the file and the endpoints, \
                       and confirm with --delete-most";
            if values.bool(&APPLY) {
                return Err(refusal(why));
            }
            self.report.notes.push(why.to_owned());
        }
        Ok(())
    }

    async fn compare_limits(&mut self, invocation: &Invocation) -> Result<(), Failure> {
        let Some(wanted) = self.file.limits.take() else { return Ok(()) };
        let values = &invocation.values;
        let limits = LimitPlan::new(invocation, wanted, values.bool(&DELETE)).await?;
        self.report.changes.extend(limits.changes.iter().map(ToString::to_string));
        self.report.extra.extend(limits.extra.iter().map(ToString::to_string));
        self.report.notes.extend_from_slice(&limits.preview.notes);
        if let Some(refused) = limits.preview.refused.as_ref().filter(|_| !values.bool(&FORCE)) {
            let why = format!("{refused}Raise the limit, or confirm with --force");
            if values.bool(&APPLY) {
                return Err(refusal(&why));
            }
            self.report.notes.push(why);
        }
        self.limits = Some(limits);
        Ok(())
    }

    fn deletes_most(&self) -> bool {
        let counts = |name: &&String| *name != ROOT && !name.starts_with(TEMPORARY);
        let users = self.current.users.keys().filter(counts);
        let roles = self.current.roles.keys().filter(counts);
        let kept_users = users.clone().filter(|it| self.target.users.contains_key(*it)).count();
        let kept_roles = roles.clone().filter(|it| self.target.roles.contains_key(*it)).count();
        users.count() > 2 * kept_users || roles.count() > 2 * kept_roles
    }

    /// Setting an equal password again would end the user's tokens.
    async fn compare_passwords(&mut self, sets_unknown: bool) -> Result<(), Failure> {
        let mut differing = Vec::new();
        let mut unknown = Vec::new();
        for (user, login) in &self.file.logins {
            if !self.current.users.contains_key(user) {
                continue;
            }
            let password = match login {
                Login::Password(password) => Some(password.as_str()),
                Login::Certificate => None,
            };
            if !self.status.is_enabled {
                let is_set = sets_unknown && password.is_some();
                let list = if is_set { &mut differing } else { &mut unknown };
                list.push(user.clone());
                continue;
            }
            match (self.remote.try_login(user, password.unwrap_or(TRIAL)).await?, password) {
                (LoginResult::Accepted, Some(_)) | (LoginResult::HasNoPassword, None) => {}
                (LoginResult::WrongPassword, Some(_)) => differing.push(user.clone()),
                _ => {
                    let how = if password.is_some() { "without" } else { "with" };
                    return Err(refusal(&format!(
                        "the user {user:?} was created {how} a password, and no call changes \
                         that; remove its password's field from the file, or delete the user first"
                    )));
                }
            }
        }
        // Until the last call, an interrupted command can be repeated with the old password.
        let caller = self.remote.caller();
        differing.sort_by_key(|user| Some(user) == caller.as_ref());
        self.steps.last.extend(differing.into_iter().map(|user| Step::SetPassword { user }));
        let notes = &mut self.report.notes;
        if !self.status.is_enabled {
            notes.push("anyone can read and write until `auth enable`".to_owned());
        }
        if !unknown.is_empty() {
            notes.push(format!(
                "without authentication, the passwords of {unknown:?} cannot be compared, and \
                 stay as they are (see --set-passwords)"
            ));
        }
        Ok(())
    }

    async fn apply(&mut self) -> Result<(), Failure> {
        const CONCURRENT: &str = "another client has changed users or roles; compare again";
        if self.remote.status().await?.revision != self.status.revision {
            return Err(refusal(CONCURRENT));
        }
        // First, so that no new user writes without its limit.
        if let Some(limits) = &self.limits {
            limits.write().await?;
        }
        let mut interruption = Interruption::catch()?;
        let steps = self.steps.all();
        for (done, &step) in steps.iter().enumerate() {
            let result = tokio::select! {
                result = self.remote.execute(step.clone(), &self.file) => {
                    result.map_err(|error| error.to_string())
                }
                () = interruption.wait() => Err("interrupted".to_owned()),
            };
            if let Err(why) = result {
                let text = format!(
                    "{step}: {why}. {done} of {} are done; repeat the command without --rev",
                    counted(steps.len() as u64, "call")
                );
                return Err(Failure::new(ERROR, text));
            }
        }
        let why = match self.remote.state().await {
            Ok(state) if state == self.target => {
                self.report.written = true;
                return Ok(());
            }
            Ok(_other) => CONCURRENT.to_owned(),
            Err(error) => format!("the result cannot be read: {error}"),
        };
        Err(Failure::new(ERROR, format!("all changes were written, but {why}")))
    }

    fn next_step(&self, values: &Values, path: &str) -> String {
        let mut words = vec!["--apply".to_owned()];
        words.extend(self.status.revision.map(|revision| format!("--rev {revision}")));
        words.extend(self.deletes_most().then(|| "--delete-most".to_owned()));
        if path == STANDARD {
            return format!("Nothing was written. Repeat with {}.\n", words.join(" "));
        }
        for flag in [DELETE, FORCE, SET_PASSWORDS].iter().filter(|flag| values.bool(flag)) {
            words.push(format!("--{}", flag.name));
        }
        let command = offer::ctl(&format!("auth import {}", words.join(" ")), &[shell_word(path)]);
        format!("Nothing was written. To write these changes:\n\n  {command}\n")
    }
}

impl Report {
    fn text(&self) -> String {
        let mut lines = self.changes.clone();
        if lines.is_empty() {
            lines.push("No changes.".to_owned());
        }
        if !self.extra.is_empty() {
            lines.push("The cluster has more than the file. With --delete, also:".to_owned());
            lines.extend(self.extra.iter().map(|change| format!("    {change}")));
        }
        lines.join("\n") + "\n"
    }
}

fn refusal(why: &str) -> Failure {
    Failure::new(ERROR, format!("{why}. Nothing was written"))
}
