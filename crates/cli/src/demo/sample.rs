//! The sample keys of a demo, and its load.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use client::{Client, Error};
use proto::etcdserverpb::PutRequest;
use tools::wording::{counted, grouped};

use super::CALL_TIMEOUT;

const KEYS: [(&str, &str); 5] = [
    ("/demo/config/database.json", r#"{"host":"db.example","port":5432,"pool":20}"#),
    ("/demo/config/features.yaml", "checkout: on\nsearch: off"),
    ("/demo/config/log-level", "info"),
    ("/demo/services/web/1", "192.0.2.1:8080"),
    ("/demo/services/web/2", "192.0.2.2:8080"),
];
/// Long enough that the user's own changes stay in view in the console.
const WRITE_PAUSE: Duration = Duration::from_millis(800);

pub(super) async fn write_keys(client: &Client) -> Result<(), Error> {
    for (key, value) in KEYS {
        put(client, key, value.to_owned()).await?;
    }
    Ok(())
}

async fn put(client: &Client, key: &'static str, value: String) -> Result<(), Error> {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    client.with_timeout(CALL_TIMEOUT).put(request).await.map(drop)
}

/// Returns the key and the value of a write of the load, which leaves [`KEYS`] to the user.
fn change(number: u64) -> (&'static str, String) {
    let status = format!(r#"{{"healthy":true,"connections":{}}}"#, 20 + number % 17);
    let job = format!(r#"{{"run":{},"worker":"web/{}"}}"#, 1 + number / 5, 1 + number % 2);
    match number % 5 {
        0 => ("/demo/counter", number.to_string()),
        1 => ("/demo/status/web/1", status),
        2 => ("/demo/jobs/mail", job),
        3 => ("/demo/status/web/2", status),
        _ => ("/demo/jobs/report", job),
    }
}

/// A client that keeps writing.
#[derive(Default)]
pub(super) struct Load {
    written: Cell<u64>,
    failed: Cell<u64>,
    /// Of the last write.
    error: RefCell<Option<Error>>,
}

impl Load {
    pub(super) fn start(client: Client) -> Rc<Self> {
        let shared = Rc::new(Self::default());
        let load = Rc::clone(&shared);
        tokio::task::spawn_local(async move {
            loop {
                let (key, value) = change(load.written.get());
                let result = put(&client, key, value).await;
                let count = if result.is_ok() { &load.written } else { &load.failed };
                count.update(|count| count + 1);
                load.error.replace(result.err());
                tokio::time::sleep(WRITE_PAUSE).await;
            }
        });
        shared
    }

    pub(super) fn text(&self) -> String {
        let cause = self.error.borrow().as_ref().map_or_default(|error| format!(": {error}"));
        format!(
            "  ({}, {} failed{cause})",
            counted(self.written.get(), "write"),
            grouped(self.failed.get())
        )
    }
}
