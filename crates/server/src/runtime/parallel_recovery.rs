//! Uses a second thread during recovery: one reads a database, the other builds the key index or
//! a new database.

use std::ops::ControlFlow;
use std::sync::mpsc;
use std::thread;

use machine::Sink;

/// Pieces, of about a mebibyte at most, that may wait for the second thread.
const PIECES_MAX: usize = 4;

/// Reads on the calling thread and builds on another ([`machine::Pipeline`]). If no thread can be
/// started, does both on this one.
pub(crate) fn in_parallel<T: Send>(
    read: &mut dyn FnMut(&mut Sink<'_, T>),
    build: &mut (dyn FnMut(T) -> ControlFlow<()> + Send),
) {
    let (sender, receiver) = mpsc::sync_channel::<T>(PIECES_MAX);
    let ran = thread::scope(|scope| {
        let builder = thread::Builder::new().name("recovery".to_owned());
        let spawned = builder.spawn_scoped(scope, || {
            // Ends after the last piece, or when `build` stops; dropping the receiver then stops the reader.
            let _end = receiver.into_iter().try_for_each(&mut *build);
        });
        if spawned.is_ok() {
            read(&mut |piece| match sender.send(piece) {
                Ok(()) => ControlFlow::Continue(()),
                Err(mpsc::SendError(_)) => ControlFlow::Break(()),
            });
        }
        drop(sender);
        spawned.map(drop)
    });
    if let Err(error) = ran {
        tracing::debug!(%error, "no second thread for the recovery");
        machine::sequential(read, build);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `pieces` pieces, of which `taken` are accepted. Returns how many were read and how many built.
    fn run(pipeline: machine::Pipeline<()>, pieces: usize, taken: usize) -> (usize, usize) {
        let (mut put, mut built) = (0, 0);
        pipeline(
            &mut |accept| {
                for _ in 0..pieces {
                    put += 1;
                    if accept(()).is_break() {
                        break;
                    }
                }
            },
            &mut |()| {
                built += 1;
                if built < taken { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        (put, built)
    }

    #[test]
    fn all_pieces_are_built() {
        assert_eq!(run(in_parallel, 1000, usize::MAX), (1000, 1000));
        assert_eq!(run(machine::sequential, 1000, usize::MAX), (1000, 1000));
        assert_eq!(run(in_parallel, 0, usize::MAX), (0, 0));
    }

    #[test]
    fn reading_ends_when_building_does() {
        assert_eq!(run(machine::sequential, 1000, 10), (10, 10));
        let (put, built) = run(in_parallel, 1000, 10);
        assert_eq!(built, 10);
        assert!((10..=11 + PIECES_MAX).contains(&put), "{put}");
    }
}
