//! `get`.

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use tools::command::{Command, Flag, Invocation, Kind, Values};
use tools::exit::{BAD_FEATURE, Failure};
use tools::printer::Format;
use tools::session::context::Context;
use tools::session::range::range;

use super::KEY_VALUE;

const CONSISTENCY: Flag =
    Flag::with("consistency", Kind::String, "l", "Linearizable(l) or Serializable(s)");
const COUNT_ONLY: Flag = Flag::switch("count-only", "Get only the count");
const FROM_KEY: Flag = Flag::switch(
    "from-key",
    "Get keys that are greater than or equal to the given key using byte compare",
);
const KEYS_ONLY: Flag = Flag::switch("keys-only", "Get only the keys");
const LIMIT: Flag = Flag::int("limit", "Maximum number of results");
const MAX_CREATE_REV: Flag = Flag::int("max-create-rev", "Maximum create revision");
const MAX_MOD_REV: Flag = Flag::int("max-mod-rev", "Maximum modification revision");
const MIN_CREATE_REV: Flag = Flag::int("min-create-rev", "Minimum create revision");
const MIN_MOD_REV: Flag = Flag::int("min-mod-rev", "Minimum modification revision");
const ORDER: Flag = Flag::text("order", "Order of results; ASCEND or DESCEND (ASCEND by default)");
const PREFIX: Flag = Flag::switch("prefix", "Get keys with matching prefix");
const PRINT_VALUE_ONLY: Flag =
    Flag::switch("print-value-only", "Only write values when using the \"simple\" output format");
const REV: Flag = Flag::int("rev", "Specify the kv revision");
const SORT_BY: Flag = Flag::text("sort-by", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION");
const STREAM: Flag = Flag::switch("stream", "Use the RangeStream RPC");

/// Sets both ends of a range, which depend on each other.
pub(super) const BOTH: &str =
    "`--prefix` and `--from-key` cannot be set at the same time, choose one";
pub(super) const TOO_MANY: &str =
    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";

/// The command.
pub(super) const GET: Command = Command {
    usage: "get [options] <key> [range_end]",
    short: "Gets the key or a range of keys",
    group: KEY_VALUE,
    flags: &[
        CONSISTENCY,
        COUNT_ONLY,
        FROM_KEY,
        KEYS_ONLY,
        LIMIT,
        MAX_CREATE_REV,
        MAX_MOD_REV,
        MIN_CREATE_REV,
        MIN_MOD_REV,
        ORDER,
        PREFIX,
        PRINT_VALUE_ONLY,
        REV,
        SORT_BY,
        STREAM,
    ],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let request = request(&invocation)?;
    let values = &invocation.values;
    let mut context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    let answer = if values.bool(&STREAM) {
        client.range_stream(request).await?
    } else {
        client.range(request).await?
    };
    if values.bool(&COUNT_ONLY) && context.printer.format != Format::Fields {
        let text = "--count-only is only for `--write-out=fields`";
        return Err(Failure::bad_arguments(text));
    }
    if values.bool(&PRINT_VALUE_ONLY) {
        if context.printer.format != Format::Simple {
            let text = "print-value-only is only for `--write-out=simple`";
            return Err(Failure::bad_arguments(text));
        }
        context.printer.values_only = true;
    }
    context.show(&answer)
}

/// Builds the request from options and arguments. Also used in transactions.
pub(super) fn request(invocation: &Invocation) -> Result<RangeRequest, Failure> {
    let values = &invocation.values;
    let (prefix, from_key) = (values.bool(&PREFIX), values.bool(&FROM_KEY));
    let Some(key) = invocation.bytes(0) else {
        return Err(Failure::bad_arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    if prefix && from_key {
        return Err(Failure::bad_arguments(BOTH));
    }
    let (keys_only, count_only) = (values.bool(&KEYS_ONLY), values.bool(&COUNT_ONLY));
    if keys_only && count_only {
        return Err(Failure::bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let serializable = is_serializable(values.text(&CONSISTENCY))?;
    let end = invocation.bytes(1);
    if end.is_some() && (prefix || from_key) {
        return Err(Failure::bad_arguments(TOO_MANY));
    }
    let (sort_target, sort_order) = sort(values)?;
    let (key, range_end) = range(key, end, prefix, from_key);
    let (min_create_revision, max_create_revision) =
        bounds(values, (&MIN_CREATE_REV, &MAX_CREATE_REV), "CreateRev")?;
    let (min_mod_revision, max_mod_revision) =
        bounds(values, (&MIN_MOD_REV, &MAX_MOD_REV), "ModRev")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: values.int(&LIMIT),
        revision: values.int(&REV).max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Returns whether a read may be serializable.
pub(super) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            let text = format!("unknown consistency flag {}", tools::go::quote(other.as_bytes()));
            Err(Failure::new(BAD_FEATURE, text))
        }
    }
}

fn sort(values: &Values) -> Result<(SortTarget, SortOrder), Failure> {
    let (order, target) = (values.text(&ORDER), values.text(&SORT_BY));
    let sort_order = match order.to_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort order {order}"))),
    };
    let sort_target = match target.to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "KEY" | "" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort target {target}"))),
    };
    // Keys have this order anyway. Requesting it would make the server read all of them before it applies a limit.
    let is_natural = sort_target == SortTarget::Key && sort_order == SortOrder::Ascend;
    Ok((sort_target, if is_natural { SortOrder::None } else { sort_order }))
}

/// Returns the bounds of a kind of revision. Values below one mean no bound.
fn bounds(values: &Values, (min, max): (&Flag, &Flag), name: &str) -> Result<(i64, i64), Failure> {
    let (min, max) = (values.int(min), values.int(max));
    if max > 0 && min > max {
        let text = format!("getMin{name}(={min}) > getMax{name}(={max})");
        return Err(Failure::new(BAD_FEATURE, text));
    }
    Ok((min.max(0), max.max(0)))
}
