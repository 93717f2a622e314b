//! `import`: the guards, the write, and the commands that follow it.

use tools::command::{Invocation, Values};
use tools::exit::{ERROR, Failure};
use tools::go::quote;
use tools::inspect::cluster::Cluster;
use tools::inspect::name::Name;
use tools::offer;
use tools::session::signal::Interruption;
use tools::session::{complain, print};
use tools::transfer::STANDARD;
use tools::transfer::apply::Batch;
use tools::transfer::plan::{Change, Plan};
use tools::wording::{counted, grouped, is_json, shell_word};

use super::report::{self, Disclosure, Report};
use super::{
    ALL_FILES, APPLY, ATOMIC, Arguments, DELETE, DELETE_MOST, EXCLUDE, FORMAT, HIDE, IGNORE_QUOTA,
    LIMIT, MAX_TXN_OPS, ends_in_word,
};

/// The options that fit an import to its cluster.
const LIMITS: [&str; 3] = [MAX_TXN_OPS.name, "command-timeout", "max-request-bytes"];

pub(super) async fn import(invocation: Invocation) -> Result<(), Failure> {
    let arguments = Arguments::new(&invocation, None)?;
    let values = &invocation.values;
    let is_json = is_json(arguments.context.printer.format)?;
    let mut plan = guarded_plan(&arguments, values).await?;
    let operations_max =
        values.unsigned(&MAX_TXN_OPS).try_into().ok().filter(|_| !values.bool(&ATOMIC));
    let batches = plan.batches(operations_max);
    let disclosure = Disclosure::new(values, arguments.format);
    let mut report = Report::new(&mut plan, &disclosure, values.unsigned(&LIMIT)).await?;
    report.transactions = Some(batches.len());
    if !is_json {
        print(&report.text())?;
    }
    let deletes_most = report.delete > report.kept();
    if deletes_most && !values.bool(&DELETE_MOST) {
        let text = format!(
            "this deletes {} of {} below {}; check the prefix and the path, and confirm with \
             --delete-most",
            grouped(report.delete),
            counted(report.delete + report.kept(), "key"),
            quote(&arguments.prefix)
        );
        if values.bool(&APPLY) {
            return Err(Failure::new(ERROR, text + ". Nothing was written"));
        }
        report.notes.push(text);
    }
    report.notes.extend(check(arguments, values, &mut plan, &batches).await?);
    report::warn(&report.notes)?;
    let last_lines = if batches.is_empty() {
        String::new()
    } else if values.bool(&APPLY) {
        let result = plan.apply(&batches, Interruption::catch()?.wait()).await;
        let undo = Undo::of(&plan, values, result.is_ok().then_some(batches.len()));
        let advice = undo.as_ref().map_or_default(Undo::text);
        if result.is_err() {
            complain(&advice)?;
        }
        let revision = result?;
        report.written_revision = Some(revision);
        report.undo = undo.map(|undo| undo.command);
        let changes = counted(plan.changes.len() as u64, "change");
        format!("{advice}Wrote {changes}, up to revision {revision}.\n")
    } else {
        next_step(&invocation, plan.remote.revision, deletes_most)
    };
    print(&if is_json { report.json() } else { last_lines })
}

async fn guarded_plan(arguments: &Arguments, values: &Values) -> Result<Plan, Failure> {
    // Undoing an import has to work for any prefix, also for one that had no keys.
    let is_guarded = !values.bool(&DELETE_MOST) || arguments.revision == 0;
    let prefix = &arguments.prefix;
    if is_guarded && values.bool(&DELETE) && (prefix.is_empty() || ends_in_word(prefix)) {
        return Err(Failure::bad_arguments(
            "--delete needs a prefix that ends with a separator, such as a slash",
        ));
    }
    let plan = arguments.plan(values, values.bool(&DELETE)).await?;
    if is_guarded && plan.entries.all.is_empty() && !plan.changes.is_empty() {
        return Err(arguments.failure(std::io::Error::other(
            "it has no keys, so all would be deleted; `del --prefix` does that",
        )));
    }
    Ok(plan)
}

/// Checks all that can be known before the first write. Returns a note on what cannot.
async fn check(
    arguments: Arguments,
    values: &Values,
    plan: &mut Plan,
    batches: &[Batch],
) -> Result<Option<String>, Failure> {
    if arguments.revision != 0 {
        plan.check_conflicts().await?;
    }
    if batches.is_empty() {
        return Ok(None);
    }
    let config = &arguments.context.config;
    plan.check_limits(batches, config.request_bytes_max).await?;
    let may_have_user = config.credentials.is_some() || config.tls.is_some();
    if values.bool(&APPLY) && batches.len() > 1 && may_have_user {
        plan.check_permissions(batches).await?;
    }
    if values.bool(&IGNORE_QUOTA) {
        return Ok(None);
    }
    let cluster = Cluster::of(arguments.context);
    plan.check_quota(batches, &cluster).await
}

/// Says what follows a dry run. With the revision, nothing unseen is overwritten.
fn next_step(invocation: &Invocation, revision: i64, deletes_most: bool) -> String {
    let values = &invocation.values;
    let confirms = deletes_most || values.bool(&DELETE_MOST);
    let confirmation = if confirms { " --delete-most" } else { "" };
    let added = format!("--apply --rev {revision}{confirmation}");
    let argument = |index| Name(invocation.bytes(index)?).argument();
    let (Some(prefix), Some(path)) = (argument(0), argument(1).filter(|it| it != STANDARD)) else {
        return format!("Nothing was written. Repeat with {added}.\n");
    };
    let mut command = format!("import {added}");
    for flag in [ALL_FILES, ATOMIC, DELETE, IGNORE_QUOTA].iter().filter(|flag| values.bool(flag)) {
        command.extend([" --", flag.name]);
    }
    command += &repeated(values, &[EXCLUDE.name, FORMAT.name, HIDE.name]);
    command += &repeated(values, &LIMITS);
    let command = offer::ctl(&command, &[prefix, path]);
    format!("Nothing was written. To write these changes:\n\n  {command}\n")
}

/// Returns the options among `names` that the user has given, each after a space.
fn repeated(values: &Values, names: &[&str]) -> String {
    let option = |name: &&str| Some(format!(" --{name}={}", shell_word(values.given(name)?)));
    names.iter().filter_map(option).collect()
}

/// An import of the prefix as it was. `revert` would leave the keys that were created.
struct Undo {
    command: String,
    /// Whether the command reverses all writes of the import, and no others. Only then does it
    /// have `--apply`.
    is_exact: bool,
}

impl Undo {
    /// `transactions` is `None` if the import has failed.
    fn of(plan: &Plan, values: &Values, transactions: Option<usize>) -> Option<Self> {
        let before = plan.remote.revision;
        let after = plan.written_revision?;
        let has_lease = |change: &Change| matches!(change, Change::Update { has_lease: true, .. });
        let is_exact = transactions.is_some_and(|count| count as u64 == after.abs_diff(before))
            && !plan.changes.iter().any(has_lease);
        let arguments = [Name::of(&plan.remote.prefix).argument()?, format!("undo-{after}.json")];
        let export = offer::ctl(&format!("export --rev {before}"), &arguments);
        let apply = if is_exact { " --apply" } else { "" };
        let limits = repeated(values, &LIMITS);
        let import = format!("import{apply} --rev {after} --delete --delete-most{limits}");
        Some(Self { command: format!("{export} && {}", offer::ctl(&import, &arguments)), is_exact })
    }

    fn text(&self) -> String {
        let review = if self.is_exact {
            ""
        } else {
            ", begin with this dry run. It includes what others wrote during the import, and no \
             keys with a lease"
        };
        format!("To undo the import before the next compaction{review}:\n\n  {}\n\n", self.command)
    }
}
