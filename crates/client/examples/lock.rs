//! `lock`: increments `/counter` under a lock. Any number of these can run at once.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use client::proto::etcdserverpb::request_op::Request;
use client::proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use client::{Client, Config, Mutex, Session};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".into());
    let client = Client::open(Config::new(endpoints.split(',').map(str::to_owned).collect()))?;
    let session = Session::open(&client, Some(10)).await?;
    let mut mutex = Mutex::new(&session, b"/locks/counter");
    mutex.lock().await?;

    let found = client.range(RangeRequest { key: "/counter".into(), ..Default::default() }).await?;
    let count = 1 + match found.kvs.first() {
        Some(kv) => str::from_utf8(&kv.value)?.parse::<u64>()?,
        None => 0,
    };
    let put = PutRequest {
        key: "/counter".into(),
        value: count.to_string().into(),
        ..Default::default()
    };
    // This process may have paused for longer than its lease. The comparison then prevents the write.
    let request = TxnRequest {
        compare: vec![mutex.is_held()],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    if !client.txn(request).await?.succeeded {
        return Err("the lock was lost".into());
    }
    println!("count {count} with fencing token {}", mutex.revision());
    mutex.unlock().await?;
    Ok(session.close().await?)
}
