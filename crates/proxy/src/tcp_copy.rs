//! Copies bytes between two sockets, in both directions.
//!
//! Large responses need large reads, but a buffer for each of 10,000 mostly idle connections would
//! take gigabytes. So a thread has one buffer, and a connection holds only what its receiver has
//! not taken at once.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

const READ_BYTES: usize = 256 << 10;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Returns when both sides have ended their input, or one has failed.
pub(crate) async fn copy_both_ways(mut one: TcpStream, mut other: TcpStream) -> io::Result<()> {
    let ((from_one, to_one), (from_other, to_other)) = (one.split(), other.split());
    tokio::try_join!(copy(from_one, to_other), copy(from_other, to_one)).map(drop)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    loop {
        let pass = |context: &mut Context<'_>| {
            BUFFER.with_borrow_mut(|buffer| {
                let mut read = ReadBuf::new(buffer);
                ready!(Pin::new(&mut from).poll_read(context, &mut read))?;
                Poll::Ready(write_at_once(read.filled(), &to))
            })
        };
        match poll_fn(pass).await? {
            Some(rest) => to.write_all(&rest).await?,
            None => return to.shutdown().await,
        }
    }
}

/// Returns the bytes that the socket has not taken; `None` for the end of the input.
fn write_at_once(bytes: &[u8], to: &WriteHalf<'_>) -> io::Result<Option<Vec<u8>>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let written = match to.try_write(bytes) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
        written => written?,
    };
    Ok(Some(bytes[written..].to_vec()))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn slow_receivers_get_their_own_bytes_and_may_answer_after_the_end() {
        let exchange = async |seed: u32| {
            let ((mut client, front), (back, mut member)) = (pair().await, pair().await);
            let sent: Vec<u8> =
                (0..4_000_000).flat_map(|it: u32| (it ^ seed).to_le_bytes()).collect();
            let send = async {
                client.write_all(&sent).await?;
                client.shutdown().await?;
                client.read_u8().await
            };
            let receive = async {
                let (mut received, mut piece) = (Vec::new(), [0; 4096]);
                while let count @ 1.. = member.read(&mut piece).await? {
                    received.extend_from_slice(&piece[..count]);
                    tokio::task::yield_now().await;
                }
                member.write_u8(7).await?;
                member.shutdown().await.map(|()| received)
            };
            let (answer, received, ()) =
                tokio::try_join!(send, receive, copy_both_ways(front, back)).unwrap();
            assert_eq!(answer, 7);
            assert!(received == sent);
        };
        tokio::join!(exchange(1), exchange(u32::MAX));
    }
}
