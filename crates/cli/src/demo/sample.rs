//! The sample keys of a demo, and its load.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use client::{Client, Error};
use proto::etcdserverpb::PutRequest;

use super::CALL_TIMEOUT;
use crate::text::{counted, grouped};

const KEYS: [(&str, &str); 5] = [
    ("/demo/config/database.json", r#"{"host":"db.example","port":5432,"pool":20}"#),
    ("/demo/config/features.yaml", "checkout: on\nsearch: off"),
    ("/demo/config/log-level", "info"),
    ("/demo/services/web/1", "192.0.2.1:8080"),
    ("/demo/services/web/2", "192.0.2.2:8080"),
];
const WRITE_PAUSE: Duration = Duration::from_millis(100);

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

/// A client that writes a counter.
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
                let result = put(&client, "/demo/counter", load.written.get().to_string()).await;
                let count = if result.is_ok() { &load.written } else { &load.failed };
                count.update(|count| count + 1);
                load.error.replace(result.err());
                tokio::time::sleep(WRITE_PAUSE).await;
            }
        });
        shared
    }

    pub(super) fn text(&self) -> String {
        let cause =
            self.error.borrow().as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        format!(
            "  ({}, {} failed{cause})",
            counted(self.written.get(), "write"),
            grouped(self.failed.get())
        )
    }
}
