//! URLs, credentials and key files. Opening a store sends no request.

use super::lab::{KEY, keys};
use crate::format::{self, compress, seal};
use crate::store::describe;
use crate::{Keys, Store};

const AWS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "dummy\n"), ("AWS_SECRET_ACCESS_KEY", "dummy")];

fn open(url: &str, variables: &[(&str, &str)]) -> Result<Store, String> {
    let environment = variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    Store::open(&url.parse()?, &environment).map_err(|error| error.to_string())
}

#[test]
fn without_complete_credentials_no_store_is_opened() {
    let partial = [
        AWS[0],
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/x"),
        ("AZURE_STORAGE_ACCOUNT", "a"),
        ("AZURE_CLIENT_ID", "c"),
    ];
    for scheme in ["s3", "gs", "az"] {
        let refusal =
            open(&format!("{scheme}://bucket?endpoint=http://127.0.0.1:1"), &partial).unwrap_err();
        assert!(refusal.contains("there are no credentials"), "{refusal}");
    }
}

#[test]
fn mistakes_in_a_url_are_named_without_its_secrets() {
    for (url, text) in [
        ("bucket/prod", "no scheme"),
        ("https://host/bucket?sig=hunter2", "unknown scheme"),
        ("file://backup", "three slashes"),
        ("s3://id:hunter2@bucket", "credentials belong in"),
        ("s3://bucket/a//b", "no valid prefix"),
        ("s3://bucket?secret=hunter2", "invalid option \"secret\""),
        ("s3://bucket?endpoint=127.0.0.1:1", "endpoint is not a URL"),
        ("s3://bucket?endpoint=http://127.0.0.1:99999", "endpoint is not a URL"),
        ("s3://bucket?endpoint=http://id:hunter2@127.0.0.1:1", "endpoint is not a URL"),
        ("s3://bucket?region=eu%20west", "region"),
    ] {
        let refusal = open(url, &AWS).unwrap_err();
        assert!(refusal.contains(text) && !refusal.contains("hunter2"), "{url}: {refusal}");
    }
    assert_eq!(
        open("S3://bucket/a/b/?endpoint=http://[::1]:1", &AWS).unwrap().name(),
        "s3://bucket/a/b"
    );
}

#[test]
fn an_error_of_a_store_does_not_repeat_the_request() {
    let error = "Generic S3 error: Error performing PUT http://host/b?sig=hunter2 in 3ms - status 403: <Error><Code>Denied</Code><Message>No\x1b</Message><Token>hunter2</Token>";
    assert_eq!(describe(error), "status 403: Denied: No ");
}

#[test]
fn a_key_file_reads_alike_however_it_is_saved() {
    let file = seal("name", &keys(KEY), compress(b"")).to_vec();
    let text = format!("\u{feff}# Schlüssel\r\n\r\n  {KEY}\u{a0} # 2026\r\n");
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [
        text.replace('\n', "").into_bytes(),
        text.into_bytes(),
        utf16,
        KEY.trim_end_matches('=').into(),
    ] {
        format::open("name", &Keys::parse(&saved).unwrap(), file.clone()).unwrap();
    }
    assert!(
        Keys::parse(format!("{KEY}\r\npassword").as_bytes())
            .unwrap_err()
            .starts_with("line 2 is not a key")
    );
    assert!(Keys::parse(b"\n").unwrap_err().contains("no key"));
}
