//! A directory or a bucket, with the calls that a backup needs. No other module uses `object_store`.
//!
//! Each call runs on a blocking thread of its own, and its caller waits for a limited time. A mount that hangs then costs
//! one thread, and so does an answer on which the library panics ([`is_in_library`]).

mod bucket;
mod directory;
mod federation;
pub(crate) mod location;
#[cfg(test)]
pub(crate) mod memory;
mod providers;
mod transport;

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::catalog::{Catalog, Listing};
use crate::format::FILE_BYTES_MAX;
use crate::format::names::NOTES;
use crate::format::notes::Note;
use crate::{ChainName, Error, Time};
use location::{Environment, Location, Place};

/// Calls in progress, including those that never return.
const THREADS_MAX: usize = 256;
const CALL_TIMEOUT: Duration = Duration::from_mins(6);
const LIST_TIMEOUT: Duration = Duration::from_mins(30);
const DELETIONS_PER_CALL: usize = 256;
const CAUSE_CHARACTERS_MAX: usize = 700;
const NOTES_BYTES_MAX: usize = 16 << 20;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Drives the sockets and timers of all calls. It never ends, because a call may outlive the runtime of its caller.
static DRIVER: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("backup-store".to_owned());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
});

thread_local! {
    static IS_IN_LIBRARY: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread runs a call of a store. It holds nothing that the member needs, so after a panic it can be
/// parked while the process goes on.
pub fn is_in_library() -> bool {
    IS_IN_LIBRARY.get()
}

/// The files below a [`Location`].
#[derive(Debug, Clone)]
pub struct Store {
    name: Arc<str>,
    backend: Backend,
    threads: Arc<Semaphore>,
}

#[derive(Debug, Clone)]
enum Backend {
    /// Opened for each call: it may be mounted later, and is never created.
    Directory(PathBuf),
    Bucket(Arc<bucket::Client>),
    #[cfg(test)]
    Memory(memory::Memory),
}

impl Store {
    /// Checks the settings. Does not contact the store.
    pub fn open(location: &Location, environment: &Environment) -> Result<Self, Error> {
        let backend = match &location.0 {
            Place::Directory(path) => Backend::Directory(path.clone()),
            Place::Bucket(bucket) => Backend::Bucket(
                providers::open(bucket, environment)
                    .map(Arc::new)
                    .map_err(|error| Error::Settings(format!("cannot use {location}: {error}")))?,
            ),
        };
        let threads = Arc::new(Semaphore::new(THREADS_MAX));
        Ok(Self { name: location.to_string().into(), backend, threads })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Marks a directory as the backup's.
    pub(crate) async fn mark(&self) -> Result<(), Error> {
        self.in_directory("write to", directory::mark).await
    }

    /// Fails for a directory without the mark. A bucket that is not there fails its requests, but
    /// a file system that is not mounted leaves an empty directory.
    pub async fn check_marked(&self) -> Result<(), Error> {
        self.in_directory("use", directory::check_marked).await
    }

    async fn in_directory(
        &self,
        operation: &'static str,
        work: fn(&std::path::Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let Backend::Directory(root) = self.backend.clone() else { return Ok(()) };
        let work = async move |_: &dyn ObjectStore| Ok(work(&root)?);
        self.call(operation, "", CALL_TIMEOUT, work).await
    }

    /// Returns whether the store says that `file` does not exist. A member may lack the permission
    /// to ask, so no other answer counts.
    pub(crate) async fn lacks(&self, file: &str) -> bool {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.has(file).is_ok_and(|has| !has);
        }
        let path = Path::from(file);
        let ask = async move |store: &dyn ObjectStore| {
            Ok(matches!(store.head(&path).await, Err(object_store::Error::NotFound { .. })))
        };
        self.call("look for", file, CALL_TIMEOUT, ask).await.unwrap_or(false)
    }

    /// Returns whether `file` is at the top of the location. A member may lack the permission to
    /// read, so a listing decides if the store does not say.
    pub(crate) async fn has_at_root(&self, file: &str) -> Result<bool, Error> {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.has(file);
        }
        let path = Path::from(file);
        let ask = async move |store: &dyn ObjectStore| match store.head(&path).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(_) => {
                // The caller's timeout does not end this thread.
                let root = tokio::time::timeout(CALL_TIMEOUT, store.list_with_delimiter(None));
                Ok(root.await??.objects.iter().any(|found| found.location == path))
            }
        };
        self.call("list", "", CALL_TIMEOUT, ask).await
    }

    /// Stores a file, wholly or not at all. It is durable on return.
    pub(crate) async fn put(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.put(file, bytes).await;
        }
        let (path, backend) = (Path::from(file), self.backend.clone());
        let put = async move |store: &dyn ObjectStore| {
            if let Backend::Bucket(bucket) = &backend {
                return Ok(bucket.put(&path, bytes).await?);
            }
            if let Backend::Directory(root) = &backend {
                directory::create_parents(root, &path)?;
            }
            store.put(&path, bytes.into()).await?;
            if let Backend::Directory(root) = &backend {
                directory::make_private(root, &path);
            }
            Ok(())
        };
        self.call("write", file, CALL_TIMEOUT, put).await
    }

    pub(crate) async fn get(&self, file: &str) -> Result<Bytes, Error> {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.get(file);
        }
        let (path, is_local) = (Path::from(file), matches!(self.backend, Backend::Directory(_)));
        let get = async move |store: &dyn ObjectStore| {
            let read = match store.get(&path).await {
                Ok(found) if found.meta.size > FILE_BYTES_MAX as u64 => {
                    return Ok(Err("is too large".to_owned()));
                }
                Ok(found) => found.bytes().await,
                Err(error) => Err(error),
            };
            match read {
                Err(object_store::Error::NotFound { .. }) => Ok(Err("is missing".to_owned())),
                // These concern one file, so another may do.
                Err(error)
                    if is_local
                        || matches!(error, object_store::Error::PermissionDenied { .. }) =>
                {
                    Ok(Err(format!("cannot be read: {}", describe(&error.to_string()))))
                }
                read => Ok(Ok(read?)),
            }
        };
        self.call("read", file, CALL_TIMEOUT, get).await?.map_err(|what| Error::file(file, what))
    }

    /// Lists all chains, in about `bytes_max` of memory.
    pub(crate) async fn list(&self, bytes_max: usize) -> Result<Catalog, Error> {
        self.list_below(None, bytes_max).await
    }

    /// Returns the notes of `chain`, each with the time at which the store took it.
    pub(crate) async fn notes(&self, chain: ChainName) -> Result<Vec<(Note, Time)>, Error> {
        let catalog = self.list_below(Some(chain.path(&NOTES).into()), NOTES_BYTES_MAX).await?;
        Ok(catalog.chains.into_iter().flat_map(|chain| chain.notes).collect())
    }

    async fn list_below(&self, prefix: Option<Path>, bytes_max: usize) -> Result<Catalog, Error> {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.list(prefix.unwrap_or_default().as_ref());
        }
        let backend = self.backend.clone();
        let list = async move |store: &dyn ObjectStore| {
            let mut listing = Listing::default();
            let prefixes = stream::iter(match (&backend, prefix) {
                (Backend::Directory(root), None) => directory::prefixes(root, &mut listing)?,
                (_, prefix) => vec![prefix],
            });
            let mut found = prefixes.flat_map(|prefix| store.list(prefix.as_ref()));
            // The caller's timeout does not end this thread, and a store may send empty pages without end.
            while let Some(file) = tokio::time::timeout(CALL_TIMEOUT, found.try_next()).await?? {
                listing.add(
                    file.location.as_ref(),
                    file.size,
                    Time(file.last_modified.timestamp_millis()),
                );
                if listing.bytes() > bytes_max {
                    return Err("it has too many files; give the backup a prefix of its own, or delete old chains".into());
                }
            }
            Ok(listing.finish())
        };
        self.call("list", "", LIST_TIMEOUT, list).await
    }

    /// Deletes those of `files` that exist, and calls `progress` with each further number of them. It goes on after a
    /// file that cannot be deleted, and returns the first error.
    pub(crate) async fn delete(
        &self,
        files: impl Iterator<Item = String>,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), Error> {
        #[cfg(test)]
        if let Backend::Memory(memory) = &self.backend {
            return memory.delete(files).await;
        }
        let (mut files, mut result) = (files.map(|file| Ok(Path::parse(file)?)).peekable(), Ok(()));
        while files.peek().is_some() {
            let paths: Vec<_> = files.by_ref().take(DELETIONS_PER_CALL).collect();
            let count = paths.len();
            let delete = async move |store: &dyn ObjectStore| {
                let results: Vec<_> =
                    store.delete_stream(stream::iter(paths).boxed()).collect().await;
                let errors = results.into_iter().filter_map(Result::err);
                Ok(errors
                    .filter(|error| !matches!(error, object_store::Error::NotFound { .. }))
                    .collect())
            };
            let errors: Vec<object_store::Error> =
                self.call("delete from", "", CALL_TIMEOUT, delete).await?;
            if let Some(error) = errors.first() {
                result = result.and_then(|()| Err(self.error("delete from", "", error)));
            }
            if errors.len() >= count {
                break;
            }
            progress(count - errors.len());
        }
        result
    }

    /// Deletes what interrupted uploads have left of `chain` in a directory. Listings do not show it.
    pub(crate) async fn delete_unfinished(&self, chain: ChainName) -> Result<(), Error> {
        let Backend::Directory(root) = &self.backend else { return Ok(()) };
        let chain = root.join(chain.to_string());
        let delete = async move |_: &dyn ObjectStore| Ok(directory::remove_unfinished(&chain)?);
        self.call("delete from", "", CALL_TIMEOUT, delete).await
    }

    async fn call<T: Send + 'static>(
        &self,
        operation: &'static str,
        file: &str,
        timeout: Duration,
        work: impl AsyncFnOnce(&dyn ObjectStore) -> Result<T, Cause> + Send + 'static,
    ) -> Result<T, Error> {
        let backend = self.backend.clone();
        let called = async {
            let thread = Arc::clone(&self.threads).try_acquire_owned();
            let thread = thread.map_err(|_none| {
                "too many earlier calls have not returned; check the backup storage, or restart \
                 the member"
            })?;
            let running = tokio::task::spawn_blocking(move || {
                let _thread = thread;
                let (driver, store) = (DRIVER.as_ref()?, backend.open()?);
                IS_IN_LIBRARY.set(true);
                let result = driver.block_on(work(&*store));
                IS_IN_LIBRARY.set(false);
                result
            });
            tokio::time::timeout(timeout, running)
                .await
                .map_err(|_elapsed| "it does not answer")??
        };
        called.await.map_err(|cause: Cause| self.error(operation, file, &cause))
    }

    fn error(&self, operation: &'static str, file: &str, cause: &dyn std::fmt::Display) -> Error {
        let target = format!("{}/{file}", self.name).trim_end_matches('/').to_owned();
        Error::Store { operation, target, cause: describe(&cause.to_string()) }
    }
}

impl Backend {
    fn open(&self) -> Result<Arc<dyn ObjectStore>, Cause> {
        match self {
            #[cfg(test)]
            Self::Memory(_) => Err("it has no library".into()),
            Self::Bucket(bucket) => Ok(Arc::clone(&bucket.store)),
            Self::Directory(root) => {
                fs::read_dir(root).map_err(|error| {
                    format!(
                        "{}; the directory has to exist, and this user needs access to it",
                        client::tls::system_text(&error)
                    )
                })?;
                let store = LocalFileSystem::new_with_prefix(root)?;
                Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
            }
        }
    }
}

/// Shortens an error of the library to one line. Of a store's document only code and message stay, because the rest may
/// repeat the request with its token.
pub(crate) fn describe(error: &str) -> String {
    let (before, document) = error.split_at(error.find('<').unwrap_or(error.len()));
    // What precedes the dash is the request's URL, and the count of attempts.
    let request =
        before.split_once("Error performing ").and_then(|(_, rest)| rest.split_once(" - "));
    let element = |start: &str| document.split_once(start)?.1.split(['<', '\n']).next();
    let parts =
        [Some(request.map_or(before, |(_, cause)| cause)), element("<Code>"), element("<Message>")];
    let parts: Vec<&str> =
        parts.into_iter().flatten().map(|part| part.trim_end_matches([':', ' '])).collect();
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    parts.join(": ").chars().take(CAUSE_CHARACTERS_MAX).map(printable).collect()
}
