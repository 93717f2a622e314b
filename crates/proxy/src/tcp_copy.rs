//! Copies bytes between two sockets, in both directions.
//!
//! A connection has no buffer, because 10,000 of them may be idle. It holds only what its receiver
//! has not taken at once.

use std::io;
use std::os::fd::AsFd as _;

use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// Returns when both sides have ended their input, or one has failed.
pub(crate) async fn copy_both_ways(mut one: TcpStream, mut other: TcpStream) -> io::Result<()> {
    let ((from_one, to_one), (from_other, to_other)) = (one.split(), other.split());
    tokio::try_join!(copy(from_one, to_other), copy(from_other, to_one)).map(drop)
}

async fn copy(from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let from = from.as_ref();
    loop {
        let pass = || sys::socket::pass(from.as_fd(), to.as_ref().as_fd());
        match from.async_io(Interest::READABLE, pass).await? {
            Some(rest) => to.write_all(&rest).await?,
            None => return to.shutdown().await,
        }
    }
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

    async fn receive_slowly(member: &mut TcpStream) -> io::Result<Vec<u8>> {
        let (mut received, mut piece) = (Vec::new(), [0; 4096]);
        while let count @ 1.. = member.read(&mut piece).await? {
            received.extend_from_slice(&piece[..count]);
            tokio::task::yield_now().await;
        }
        member.write_u8(7).await?;
        member.shutdown().await.map(|()| received)
    }

    async fn exchange(seed: u32) {
        let ((mut client, front), (back, mut member)) = (pair().await, pair().await);
        let sent: Vec<u8> = (0..4_000_000).flat_map(|it: u32| (it ^ seed).to_le_bytes()).collect();
        let send = async {
            client.write_all(&sent).await?;
            client.shutdown().await?;
            client.read_u8().await
        };
        let (answer, received, ()) =
            tokio::try_join!(send, receive_slowly(&mut member), copy_both_ways(front, back))
                .unwrap();
        assert_eq!(answer, 7);
        assert!(received == sent);
    }

    #[tokio::test]
    async fn slow_receivers_get_their_own_bytes_and_may_answer_after_the_end() {
        tokio::join!(exchange(1), exchange(u32::MAX));
    }

    #[tokio::test]
    async fn the_bytes_of_a_broken_connection_reach_no_other() {
        let ((mut client, front), (mut back, _member)) = (pair().await, pair().await);
        client.write_all(b"secret").await.unwrap();
        back.shutdown().await.unwrap();
        copy_both_ways(front, back).await.unwrap_err();
        exchange(2).await;
    }
}
