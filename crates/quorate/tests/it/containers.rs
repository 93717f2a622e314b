//! A member within the small limits of a container.

use lab::testing::client::in_time;
use lab::testing::server::Setup;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[tokio::test]
async fn few_descriptors_leave_room_for_a_hundred_watchers() {
    for (limit, threads) in [(256, 0), (1024, 64)] {
        let setup = Setup::new().flag(format!("--serving-threads={threads}"));
        let server = setup.after_shell(&format!("ulimit -n {limit}")).start();
        let body = r#"{"create_request":{"key":"YQ=="}}"#;
        let request = format!(
            "POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut watchers = Vec::new();
        while watchers.len() < 100 {
            let mut stream = TcpStream::connect(server.address()).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let first = in_time("a response", stream.read_u8()).await;
            assert!(first.is_ok(), "{limit} descriptors: watcher {} is refused", watchers.len());
            watchers.push(stream);
        }
    }
}
