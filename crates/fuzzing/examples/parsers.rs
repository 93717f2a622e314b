//! Parses the values of `interop/reference/parsers`. Each line of standard input has a value in
//! hexadecimal, and gets one line: `refused`, or the value as a member would store it.

use std::error::Error;
use std::io::{self, Write as _};

use bytes::Bytes;
use machine::membership::Version;
use machine::schema;
use proto::url::Url;

fn main() -> Result<(), Box<dyn Error>> {
    let kind = std::env::args().nth(1).unwrap_or_default();
    let parse: fn(&str) -> Option<Bytes> = match kind.as_str() {
        "url" => |text| Some(Url::parse_strict(text).ok()?.to_string().into()),
        "version" => |text| Some(Version::parse_strict(text).ok()?.to_string().into()),
        "member" => |text| {
            let (member, is_promotion) = schema::decode_conf_change_context(text.as_bytes())?;
            Some(schema::conf_change_context(&member, is_promotion))
        },
        "downgrade" => {
            |text| Some(schema::downgrade_value(&schema::decode_downgrade(text.as_bytes())?))
        }
        _ => return Err("usage: parsers url|version|member|downgrade".into()),
    };
    let mut output = io::BufWriter::new(io::stdout().lock());
    for line in io::stdin().lines() {
        let mut value = Vec::new();
        for digits in line?.as_bytes().chunks(2) {
            value.push(u8::from_str_radix(str::from_utf8(digits)?, 16)?);
        }
        output.write_all(parse(str::from_utf8(&value)?).as_deref().unwrap_or(b"refused"))?;
        writeln!(output)?;
    }
    Ok(output.flush()?)
}
