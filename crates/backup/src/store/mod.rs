//! A directory or a bucket, with the four calls that a backup needs. No other module uses `object_store`.
//!
//! Each call runs on a blocking thread of its own, and its caller waits for a limited time. A mount that hangs then costs
//! one thread, and so does an answer on which the library panics ([`is_in_library`]).

pub(crate) mod location;
mod providers;
mod transport;

use std::cell::Cell;
use std::os::unix::fs::DirBuilderExt as _;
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
use crate::format::names::DIRECTORIES;
use crate::{ChainName, Error, Scope, Time};
use location::{Environment, Location, Place};

/// Calls in progress, including those that never return.
const THREADS_MAX: usize = 256;
const CALL_TIMEOUT: Duration = Duration::from_mins(6);
const LIST_TIMEOUT: Duration = Duration::from_mins(30);
const DELETIONS_PER_CALL: usize = 256;
const CAUSE_CHARACTERS_MAX: usize = 700;
/// Files contain all values and password hashes.
const CHAIN_MODE: u32 = 0o750;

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
    Bucket(Arc<dyn ObjectStore>),
}

impl Store {
    /// Checks the settings. Does not contact the store.
    pub fn open(location: &Location, environment: &Environment) -> Result<Self, Error> {
        let backend = match &location.0 {
            Place::Directory(path) => Backend::Directory(path.clone()),
            Place::Bucket(bucket) => Backend::Bucket(
                providers::open(bucket, environment)
                    .map_err(|error| Error::Settings(format!("cannot use {location}: {error}")))?,
            ),
        };
        let threads = Arc::new(Semaphore::new(THREADS_MAX));
        Ok(Self { name: location.to_string().into(), backend, threads })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Stores a file, wholly or not at all. It is durable on return.
    pub(crate) async fn put(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        let (path, backend) = (Path::from(file), self.backend.clone());
        let put = async move |store: &dyn ObjectStore| {
            if let (Backend::Directory(root), Some(chain)) = (&backend, path.parts().next()) {
                create_chain_directory(root, chain.as_ref())?;
            }
            store.put(&path, bytes.into()).await?;
            Ok(())
        };
        self.call(("write", file), CALL_TIMEOUT, put).await
    }

    pub(crate) async fn get(&self, file: &str) -> Result<Bytes, Error> {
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
        self.call(("read", file), CALL_TIMEOUT, get).await?.map_err(|what| Error::file(file, what))
    }

    /// Lists the chains of `scope`, in about `bytes_max` of memory.
    pub(crate) async fn list(&self, scope: Scope, bytes_max: usize) -> Result<Catalog, Error> {
        let backend = self.backend.clone();
        let list = async move |store: &dyn ObjectStore| {
            let mut listing = Listing::default();
            let prefixes = stream::iter(backend.prefixes(scope)?);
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
            let mut catalog = listing.finish();
            catalog.chains.retain(|chain| scope.includes(&chain.name));
            Ok(catalog)
        };
        self.call(("list", ""), LIST_TIMEOUT, list).await
    }

    /// Deletes those of `files` that exist, and calls `progress` with each further number of them.
    pub(crate) async fn delete(
        &self,
        files: impl Iterator<Item = String>,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), Error> {
        let mut files = files.map(|file| Ok(Path::parse(file)?)).peekable();
        while files.peek().is_some() {
            let paths: Vec<_> = files.by_ref().take(DELETIONS_PER_CALL).collect();
            let count = paths.len();
            let delete = async move |store: &dyn ObjectStore| {
                let results = store.delete_stream(stream::iter(paths).boxed());
                let results = results.map(|result| match result {
                    Err(object_store::Error::NotFound { .. }) => Ok(()),
                    result => result.map(drop),
                });
                Ok(results.try_collect::<()>().await?)
            };
            self.call(("delete from", ""), CALL_TIMEOUT, delete).await?;
            progress(count);
        }
        Ok(())
    }

    /// Deletes what interrupted uploads have left of `chain` in a directory. Listings do not show it.
    pub(crate) async fn delete_unfinished(&self, chain: ChainName) -> Result<(), Error> {
        let Backend::Directory(root) = &self.backend else { return Ok(()) };
        let chain = root.join(chain.to_string());
        let delete = async move |_: &dyn ObjectStore| {
            for directory in DIRECTORIES.map(|name| chain.join(name)).iter().chain([&chain]) {
                let entries = fs::read_dir(directory).into_iter().flatten().flatten();
                entries
                    .filter(|entry| entry.file_name().to_string_lossy().contains('#'))
                    .try_for_each(|entry| fs::remove_file(entry.path()))?;
                // It stays if it has files of others.
                drop(fs::remove_dir(directory));
            }
            Ok(())
        };
        self.call(("delete from", ""), CALL_TIMEOUT, delete).await
    }

    async fn call<T: Send + 'static>(
        &self,
        (operation, file): (&'static str, &str),
        timeout: Duration,
        work: impl AsyncFnOnce(&dyn ObjectStore) -> Result<T, Cause> + Send + 'static,
    ) -> Result<T, Error> {
        let backend = self.backend.clone();
        let called = async {
            let thread = Arc::clone(&self.threads).try_acquire_owned();
            let thread = thread.map_err(|_none| "too many earlier calls have not returned; check the store, or restart the member")?;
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
        called.await.map_err(|cause: Cause| Error::Store {
            operation,
            target: format!("{}/{file}", self.name).trim_end_matches('/').to_owned(),
            cause: describe(&cause.to_string()),
        })
    }
}

impl Backend {
    fn open(&self) -> Result<Arc<dyn ObjectStore>, Cause> {
        match self {
            Self::Bucket(store) => Ok(Arc::clone(store)),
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

    /// Returns what to list. A directory may have parts that we cannot read, such as `lost+found`.
    fn prefixes(&self, scope: Scope) -> io::Result<Vec<Option<Path>>> {
        if let Scope::Chain(chain) = scope {
            return Ok(vec![Some(chain.to_string().into())]);
        }
        let Self::Directory(root) = self else { return Ok(vec![None]) };
        let mut chains = Vec::new();
        for entry in fs::read_dir(root)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let is_misplaced = |_name| {
                DIRECTORIES.iter().any(|part| name == *part || root.join(&name).join(part).exists())
            };
            if name.parse().map_or_else(is_misplaced, |chain| scope.includes(&chain)) {
                chains.push(Some(Path::parse(name).map_err(io::Error::other)?));
            }
        }
        Ok(chains)
    }
}

fn create_chain_directory(root: &std::path::Path, chain: &str) -> io::Result<()> {
    match fs::DirBuilder::new().mode(CHAIN_MODE).create(root.join(chain)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| fs::File::open(root)?.sync_all()),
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
