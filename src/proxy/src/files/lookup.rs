//! Turns a request's path into an open file.

use std::borrow::Cow;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use raftgate_base::descriptors;
use raftgate_config::NodeConfig;
use raftgate_model::spec::{Fallback, Files};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, openat2};
use rustix::io::Errno;

use super::disk::{Disk, Handle, Root, blocking};

/// The kernel gives up on a link with `..` if anything is renamed meanwhile.
const RACES_MAX: usize = 8;

/// A request for a file.
#[derive(Debug, Clone)]
pub(crate) struct Lookup {
    pub(crate) root: PathBuf,
    pub(crate) files: Files,
    config: Arc<NodeConfig>,
    /// The length of the start of `files.path` that links must not leave.
    confined: usize,
    /// The decoded path without outer slashes, or `None` if no file may have it.
    path: Option<Vec<u8>>,
    /// Whether a part of the path is hidden, so that not even the fallback file is served.
    is_hidden: bool,
    /// Whether the path ends with a slash, so that it cannot be a file's.
    is_directory: bool,
    /// Whether the client accepts HTML, so that it has not requested an asset.
    pub(crate) accepts_html: bool,
    /// The entries of [`raftgate_table::CODINGS`] that the client accepts, best first.
    pub(crate) codings: Vec<(&'static str, &'static str)>,
}

/// The result of a [`Lookup`].
#[derive(Debug)]
pub(crate) enum Found {
    /// A file, or the fallback file.
    File(Opened),
    /// The fallback file, which is an error page.
    ErrorPage(Opened),
    /// A directory, with its index if it has one.
    Directory(Option<Opened>),
    Nothing,
}

/// A file that can be served.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) handle: Arc<Handle>,
    pub(crate) stat: Stat,
    pub(crate) media_type: &'static str,
    /// The content coding, if the file is a precompressed copy.
    pub(crate) coding: Option<&'static str>,
}

/// The reason why a lookup has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error("this node cannot open its directory: {0}")]
    Directory(Errno),
    #[error("its root leads to {0} on this node")]
    Private(&'static str),
    #[error("its directory is a link that leaves the root, or the directory that its team may use")]
    Escapes,
    #[error("this node cannot open the file: {0}")]
    File(Errno),
    #[error(transparent)]
    Thread(#[from] io::Error),
}

fn is_hidden(name: &[u8]) -> bool {
    name.starts_with(b".") && name != b".well-known"
}

/// Decodes a path. Returns `None` if a part is hidden or has an escaped slash, because guards have
/// not seen that slash as a separator.
fn decoded(path: &str) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(path.len());
    for part in path
        .strip_prefix('/')?
        .split('/')
        .filter(|part| !part.is_empty())
    {
        let name: Vec<u8> = percent_decode_str(part).collect();
        if is_hidden(&name) || name.contains(&b'/') || name.contains(&0) {
            return None;
        }
        plain.extend((!plain.is_empty()).then_some(b'/'));
        plain.extend(name);
    }
    Some(plain)
}

impl Lookup {
    /// Returns `None` if the node lacks the root. `confinement` is a start of `files.path`.
    pub(crate) fn new(
        config: Arc<NodeConfig>,
        files: &Files,
        confinement: &str,
        path: &str,
    ) -> Option<Lookup> {
        let whole = Cow::from(percent_decode_str(path));
        Some(Lookup {
            is_hidden: whole.split(|byte| *byte == b'/').any(is_hidden),
            root: config.local.roots.get(&files.root)?.clone(),
            config,
            confined: confinement.len(),
            files: files.clone(),
            path: decoded(path),
            is_directory: path.ends_with('/'),
            accepts_html: false,
            codings: Vec::new(),
        })
    }

    /// Returns true if the last part of the path has a dot.
    pub(crate) fn has_extension(&self) -> bool {
        let name = self
            .path
            .as_deref()
            .and_then(|it| it.rsplit(|byte| *byte == b'/').next());
        !self.is_directory && name.is_some_and(|it| it.contains(&b'.'))
    }

    pub(crate) async fn run(&self) -> Result<Found, LookupError> {
        if let Some(root) = Root::last_of(&self.root).filter(|it| it.disk != Disk::Remote)
            && let Ok(found) = self.search_cached(root)
        {
            return Ok(found);
        }
        let copy = self.clone();
        let (found, root) = blocking(&self.root, move || copy.search_blocking()).await??;
        root.note(&self.root);
        Ok(found)
    }

    /// Searches a root that has been checked. Fails if it leads elsewhere now, or instead of blocking.
    fn search_cached(&self, known: Root) -> Result<Found, LookupError> {
        let directory = open_directory(
            CWD,
            self.root.as_os_str().as_encoded_bytes(),
            ResolveFlags::CACHED,
        )?;
        let stat = fstat(&directory).map_err(LookupError::Directory)?;
        if Root::new(known.disk, &stat) != known {
            return Err(LookupError::Directory(Errno::AGAIN));
        }
        // tmpfs does not cache the names of missing files.
        let cached = if known.disk == Disk::Memory {
            ResolveFlags::empty()
        } else {
            ResolveFlags::CACHED
        };
        let below = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | cached;
        self.search(self.descend(directory, below)?, below, Some(known.disk))
    }

    /// Checks the directory to which the root leads, and searches it.
    fn search_blocking(&self) -> Result<(Found, Root), LookupError> {
        let real = self.root.canonicalize();
        let real = real
            .map_err(|it| LookupError::Directory(Errno::from_io_error(&it).unwrap_or(Errno::IO)))?;
        // Without links, the path cannot lead elsewhere after the check.
        let directory = open_directory(
            CWD,
            real.as_os_str().as_encoded_bytes(),
            ResolveFlags::NO_SYMLINKS,
        )?;
        if let Some(description) = self.config.local.overlap(&real) {
            return Err(LookupError::Private(description));
        }
        let root = Root::new(
            Disk::of(&directory),
            &fstat(&directory).map_err(LookupError::Directory)?,
        );
        let directory = match self.descend(directory, ResolveFlags::BENEATH) {
            Err(LookupError::Escapes) => self.follow_links(&real)?,
            other => other?,
        };
        Ok((self.search(directory, ResolveFlags::BENEATH, None)?, root))
    }

    /// Opens the service's directory through absolute links, which the kernel does not confine. It must
    /// end up inside the team's part of `root`, which has no links.
    fn follow_links(&self, root: &Path) -> Result<OwnedFd, LookupError> {
        let path = &self.files.path;
        match [&path[..self.confined], path].map(|it| root.join(it).canonicalize()) {
            [Ok(outer), Ok(inner)] if outer.starts_with(root) && inner.starts_with(&outer) => {
                open_directory(
                    CWD,
                    inner.as_os_str().as_encoded_bytes(),
                    ResolveFlags::NO_SYMLINKS,
                )
            }
            _ => Err(LookupError::Escapes),
        }
    }

    /// Opens the service's directory below the root.
    fn descend(&self, mut directory: OwnedFd, below: ResolveFlags) -> Result<OwnedFd, LookupError> {
        let (outer, inner) = self.files.path.split_at(self.confined);
        for path in [outer, inner.trim_start_matches('/')]
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            directory = open_directory(&directory, path.as_bytes(), below)?;
        }
        Ok(directory)
    }

    fn search(
        &self,
        directory: OwnedFd,
        below: ResolveFlags,
        known: Option<Disk>,
    ) -> Result<Found, LookupError> {
        let search = Search {
            lookup: self,
            directory,
            below,
            known,
        };
        search.find().map_err(LookupError::File)
    }
}

fn open_directory(
    at: impl AsFd,
    path: &[u8],
    resolve: ResolveFlags,
) -> Result<OwnedFd, LookupError> {
    open(at, path, OFlags::PATH | OFlags::DIRECTORY, resolve).map_err(|error| match error {
        Errno::XDEV => LookupError::Escapes,
        other => LookupError::Directory(other),
    })
}

fn open(
    at: impl AsFd,
    path: &[u8],
    flags: OFlags,
    resolve: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let resolve = resolve | ResolveFlags::NO_MAGICLINKS;
    let attempt = || openat2(&at, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve);
    let retries = if resolve.contains(ResolveFlags::CACHED) {
        0
    } else {
        RACES_MAX
    };
    let mut attempts = std::iter::repeat_with(attempt).take(retries);
    attempts
        .find(|it| !matches!(it, Err(Errno::AGAIN)))
        .unwrap_or_else(attempt)
}

/// Returns true if a precompressed copy may predate an edit of its file. Some compressors copy the
/// file's time in whole seconds.
fn is_older(copy: &Stat, file: &Stat) -> bool {
    match copy.st_mtime_nsec {
        0 => copy.st_mtime < file.st_mtime,
        nanoseconds => (copy.st_mtime, nanoseconds) < (file.st_mtime, file.st_mtime_nsec),
    }
}

struct Search<'a> {
    lookup: &'a Lookup,
    directory: OwnedFd,
    below: ResolveFlags,
    known: Option<Disk>,
}

impl Search<'_> {
    fn find(&self) -> Result<Found, Errno> {
        let Lookup {
            files,
            is_directory,
            ..
        } = self.lookup;
        let Some(path) = self.lookup.path.as_deref() else {
            return self.fallback();
        };
        let name = if path.is_empty() { b"." } else { path };
        let is_named_directory = match self.open(name)? {
            Some(entry @ (_, _, FileType::RegularFile)) if !is_directory => {
                return self.best(path, entry).map(Found::File);
            }
            entry => entry.is_some_and(|it| it.2 == FileType::Directory),
        };
        for suffix in files
            .extensions
            .iter()
            .filter(|_| !is_directory && !path.is_empty())
        {
            if let Some(file) = self.file(&[path, suffix.as_bytes()].concat())? {
                return Ok(Found::File(file));
            }
        }
        if is_named_directory {
            let index = self.file(&[name, b"/", files.index.as_bytes()].concat())?;
            if index.is_some() || files.fallback.is_none() {
                return Ok(Found::Directory(index));
            }
        }
        self.fallback()
    }

    fn fallback(&self) -> Result<Found, Errno> {
        let lookup = self.lookup;
        let is_asset = || lookup.has_extension() && !lookup.accepts_html;
        match &lookup.files.fallback {
            Some(Fallback::File(file))
                if !(lookup.is_hidden || (file.skips_assets && is_asset())) =>
            {
                let found = if file.is_error {
                    Found::ErrorPage
                } else {
                    Found::File
                };
                Ok(self
                    .file(file.path.as_bytes())?
                    .map_or(Found::Nothing, found))
            }
            _ => Ok(Found::Nothing),
        }
    }

    /// Opens an entry of any type. A link that leaves the directory counts as missing.
    fn open(&self, path: &[u8]) -> Result<Option<(OwnedFd, Stat, FileType)>, Errno> {
        // Opening a FIFO would otherwise wait for a writer.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = match open(&self.directory, path, flags, self.below) {
            Ok(file) if descriptors::is_kept(&file) => return Err(Errno::MFILE),
            Ok(file) => file,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::NXIO) => {
                return Ok(None);
            }
            Err(Errno::XDEV) if self.known.is_none() => return Ok(None),
            Err(error) => return Err(error),
        };
        let stat = fstat(&file)?;
        Ok(Some((file, stat, FileType::from_raw_mode(stat.st_mode))))
    }

    fn file(&self, path: &[u8]) -> Result<Option<Opened>, Errno> {
        let entry = self.open(path)?.filter(|it| it.2 == FileType::RegularFile);
        entry.map(|entry| self.best(path, entry)).transpose()
    }

    /// Returns the best precompressed copy of a file, or else the file.
    fn best(&self, path: &[u8], mut entry: (OwnedFd, Stat, FileType)) -> Result<Opened, Errno> {
        let mut coding = None;
        for (name, suffix) in &self.lookup.codings {
            match self.open(&[path, suffix.as_bytes()].concat()) {
                Ok(Some(copy @ (_, _, FileType::RegularFile))) if !is_older(&copy.1, &entry.1) => {
                    (entry, coding) = (copy, Some(*name));
                    break;
                }
                Ok(_) | Err(Errno::ACCESS) => {}
                Err(error) => return Err(error),
            }
        }
        let (file, stat, _) = entry;
        let disk = self.known.unwrap_or_else(|| Disk::of(&file));
        let extension = path
            .rsplit(|byte| *byte == b'.')
            .next()
            .filter(|it| it.len() < path.len());
        let extension = extension
            .and_then(|it| str::from_utf8(it).ok())
            .unwrap_or_default();
        // The library has the obsolete type for modules (RFC 9239).
        let extension = if extension == "mjs" { "js" } else { extension };
        let media_type = mime_guess::from_ext(extension).first_raw();
        Ok(Opened {
            handle: Arc::new(Handle::new(file, disk)),
            stat,
            media_type: media_type.unwrap_or("application/octet-stream"),
            coding,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use raftgate_model::Name;

    #[tokio::test]
    async fn no_path_reads_outside_the_directory() {
        let top = tempfile::tempdir().unwrap();
        let at = |path: &str| top.path().join(path);
        for directory in ["root/site/a/a", "root/site/.git", "root/other"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        for secret in [
            "x",
            "index.html",
            "root/x",
            "root/other/x",
            "root/site/.git/x",
            "root/site/.x",
        ] {
            fs::write(at(secret), "secret").unwrap();
        }
        for public in ["root/site/x", "root/site/a/x", "root/site/a/a/index.html"] {
            fs::write(at(public), "public").unwrap();
        }
        for (link, target) in [
            ("up", "..".into()),
            ("out", at("root/other")),
            ("in", "a".into()),
            ("loop", "loop".into()),
            ("x.gz", "../x".into()),
            ("a/index.html", "../../x".into()),
            ("a/up", "../../other".into()),
        ] {
            symlink::<PathBuf, _>(target, at("root/site").join(link)).unwrap();
        }
        let files = Files {
            root: Name::new("root").unwrap(),
            path: "site".to_owned(),
            index: "index.html".to_owned(),
            extensions: vec![".gz".to_owned()],
            fallback: None,
        };
        let mut config = NodeConfig::standalone(Default::default()).unwrap();
        config.local.roots = [(files.root.clone(), at("root"))].into();
        let config = Arc::new(config);
        let parts = [
            "a",
            "x",
            "x",
            "up",
            "out",
            "in",
            "loop",
            "other",
            "site",
            "..",
            ".",
            "%2e%2e",
            "..%2F",
            "%2F",
            "\\",
            "%00",
            "",
            ".git",
            "%2egit",
            ".x",
            ".well-known",
            "index.html",
        ];
        let mut rng = fastrand::Rng::with_seed(1);
        let mut served = 0;
        for _ in 0..20_000 {
            let chosen = (0..rng.usize(1..5)).map(|_| format!("/{}", rng.choice(parts).unwrap()));
            let path: String = chosen.collect();
            let mut lookup = Lookup::new(Arc::clone(&config), &files, "", &path).unwrap();
            lookup.codings = raftgate_table::CODINGS.into();
            if let Found::File(file) | Found::Directory(Some(file)) = lookup.run().await.unwrap() {
                let mut content = [0; 6];
                file.handle.read(&mut content, 0).unwrap();
                assert_eq!(&content, b"public", "{path}");
                served += 1;
            }
        }
        assert!(served > 100, "{served}");
    }
}
