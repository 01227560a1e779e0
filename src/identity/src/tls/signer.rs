//! Lets a node that has the CA's key sign its own certificate, and replace the CA.
//!
//! The file `ca_key` decides everything, and [`Signer::refresh`] makes the other files follow it.
//! During a rotation, it has the new CA's key, its certificate, and a *link*: the same CA, signed by
//! the old one. The node presents the link, so that those who know only the old CA still accept it.
//!
//! Each renewal replaces the node's own key too, because a certificate is public and a copy of the old
//! key could use the new one. It stores the key next to its file, replaces the certificate, and then
//! renames the key. Readers look in both places, so a crash between those steps is harmless.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_base::durable::{self, PRIVATE, PUBLIC};
use raftgate_base::sandbox;
use raftgate_config::{NodeConfig, RenewalConfig};
use raftgate_model::{Digest, Timestamp, pem};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::authority::is_host;
use super::files::{Problem, Reader, next_key, pair};
use super::names::{Identity, parse};
use super::{Authority, AuthorityError, FileError, NodeKey, PeerFiles, Validity, provider};

/// A CA with its key.
pub struct SigningKey {
    /// The hash of the CA's certificate.
    pub id: Digest,
    /// The issuer of certificates.
    pub authority: Authority,
    /// The content of the key's file, which members send to each other.
    pub text: Zeroizing<String>,
    certificate: CertificateDer<'static>,
    link: Option<CertificateDer<'static>>,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.id)
    }
}

impl SigningKey {
    /// Parses a key's file. Unless it has a link, its certificate must be among the `trusted` ones.
    pub fn parse(
        text: &str,
        trusted: &[CertificateDer<'static>],
    ) -> Result<SigningKey, AuthorityError> {
        let own = pem::certificates(text.as_bytes())?;
        let (candidates, link) = match &own[..] {
            [_, link] => (&own[..1], Some(link.clone())),
            _ => (trusted, None),
        };
        let mut failure = AuthorityError::OtherKey;
        for certificate in candidates {
            match Authority::load(&to_pem([certificate]), text) {
                Ok(authority) => {
                    return Ok(SigningKey {
                        id: hash_of(certificate),
                        authority,
                        text: Zeroizing::new(text.to_owned()),
                        certificate: certificate.clone(),
                        link,
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns true while the CA's predecessor is still trusted.
    pub fn is_rotating(&self) -> bool {
        self.link.is_some()
    }

    /// Returns false if the CA's path length makes OpenSSL and Go refuse a link to its successor.
    pub fn allows_link(&self) -> bool {
        let limit = parse(&self.certificate)
            .ok()
            .and_then(|parsed| parsed.basic_constraints().ok()??.value.path_len_constraint);
        limit != Some(0)
    }

    /// Returns the CA's certificate in PEM.
    pub fn certificate(&self) -> String {
        to_pem([&self.certificate])
    }

    /// Returns true during a rotation, if the new CA has not signed the certificate `der`.
    pub fn retires(&self, der: &[u8]) -> bool {
        self.is_rotating() && !self.has_signed(&der.into())
    }

    fn has_signed(&self, leaf: &CertificateDer<'_>) -> bool {
        Validity::of(leaf).is_ok_and(|validity| {
            let last_second =
                UnixTime::since_unix_epoch(Duration::from_secs(validity.ends_at.unsigned_abs()));
            verify(leaf, &self.certificate, last_second).is_ok()
        })
    }

    fn succeeds(&self, other: &SigningKey) -> bool {
        let link = self.link.as_ref().and_then(|link| parse(link).ok());
        link.zip(parse(&other.certificate).ok())
            .is_some_and(|(link, other)| link.issuer() == other.subject())
    }
}

/// The result of the last completed renewal, or the state of the files before the first one.
#[derive(Debug, Clone, Default)]
pub struct LastRenewal {
    /// The CA that the renewal has used. [`Signer::key`] already changes while the node has its old private key.
    pub key: Option<Arc<SigningKey>>,
    /// The reason why the renewal has failed.
    pub problem: Option<String>,
}

/// The owner of a node's certificate files. Methods that return a `Result` block on the disk.
#[derive(Debug)]
pub struct Signer {
    files: PeerFiles,
    config: RenewalConfig,
    /// The node's present hosts, which the certificate gains if it lacks them.
    hosts: Vec<String>,
    /// Whether the admin API uses only one of the two files, so that a new key would break it.
    is_pair_split: bool,
    key: watch::Sender<Option<Arc<SigningKey>>>,
    last_renewal: Mutex<LastRenewal>,
    writing: Mutex<()>,
}

impl Signer {
    /// Reads the CA's key, if the node has received it, and writes nothing.
    pub fn open(files: PeerFiles, config: RenewalConfig) -> Result<Signer, FileError> {
        let signer = Signer {
            files,
            config,
            hosts: Vec::new(),
            is_pair_split: false,
            key: watch::Sender::default(),
            last_renewal: Mutex::default(),
            writing: Mutex::default(),
        };
        let key = signer.read_key()?;
        signer.last_renewal.lock().key = key;
        Ok(signer)
    }

    /// Adapts the signer to the addresses and the admin API in the node's file.
    #[must_use]
    pub fn for_node(mut self, config: &NodeConfig) -> Signer {
        let admin = config.admin.tls.as_ref();
        let is_same = |own: &Path, other: &Path| {
            own == other
                || fs::canonicalize(own)
                    .is_ok_and(|own| fs::canonicalize(other).is_ok_and(|other| own == other))
        };
        let shares_cert = admin.is_some_and(|admin| is_same(&self.files.cert, &admin.cert));
        let shares_key = admin.is_some_and(|admin| is_same(&self.files.key, &admin.key));
        self.is_pair_split = shares_cert != shares_key;
        let mut addresses = vec![config.cluster.peer_address.to_string()];
        addresses.extend(config.cluster.advertise.clone());
        if shares_cert {
            addresses.push(config.admin.address.to_string());
            addresses.extend(config.admin.advertise.clone());
        }
        self.hosts = addresses
            .iter()
            .filter_map(|address| host_of(address))
            .collect();
        self
    }

    /// Returns the CA with which this node signs, once it has the key.
    pub fn key(&self) -> Option<Arc<SigningKey>> {
        self.key.borrow().clone()
    }

    /// Returns the reason why the last renewal has failed.
    pub fn problem(&self) -> Option<String> {
        self.last_renewal().problem
    }

    /// Returns the CA and the problem of the same renewal.
    pub fn last_renewal(&self) -> LastRenewal {
        self.last_renewal.lock().clone()
    }

    /// Completes once a rotation has retired the certificate `leaf`.
    pub(super) fn retired(
        &self,
        leaf: CertificateDer<'static>,
    ) -> impl Future<Output = ()> + use<> {
        let mut key = self.key.subscribe();
        async move {
            drop(
                key.wait_for(|key| key.as_ref().is_some_and(|key| key.retires(&leaf)))
                    .await,
            )
        }
    }

    /// Replaces the node's key and certificate if `is_forced`, at half their life, or after a change of the CA.
    /// Blocks on the disk. A failure becomes the [problem](Signer::problem).
    pub fn refresh(&self, now: SystemTime, is_forced: bool) {
        let _writing = self.writing.lock();
        // During a restart in place, two processes sign. Some network file systems cannot lock.
        let directory = File::open(self.files.cert.with_file_name("."));
        let _ = directory.as_ref().map(File::lock);
        let result = self.sign(now, is_forced);
        *self.last_renewal.lock() = LastRenewal {
            key: self.key(),
            problem: result.err().map(|error| error.to_string()),
        };
    }

    fn sign(&self, now: SystemTime, is_forced: bool) -> Result<(), FileError> {
        let Some(key) = self.read_key()? else {
            return Ok(());
        };
        let trusted = self.ca_file().certificates()?;
        if !trusted.contains(&key.certificate) {
            // `raftgate certs` signs with the first one.
            write(
                &self.ca_file(),
                &(key.certificate() + &to_pem(&trusted)),
                PUBLIC,
            )?;
        }
        let file = Reader::new("cert", &self.files.cert);
        let chain = file.certificates()?;
        let (leaf, rest) = chain
            .split_first()
            .ok_or_else(|| file.error(Problem::NoCertificate))?;
        let parsed = parse(leaf).map_err(unsuitable(&file))?;
        let seconds_left = parsed.validity().not_after.timestamp() - Timestamp::of(now).seconds();
        let lifetime = self.config.lifetime.as_secs().cast_signed();
        // More than a whole life is left if the clock has been set back.
        let is_young = (lifetime / 2..=lifetime).contains(&seconds_left);
        let is_due = is_forced || !is_young || rest != key.link.as_slice() || !key.has_signed(leaf);
        let next = Reader::new("key", &next_key(&self.files.key));
        if pair(&file, chain.clone(), &next, &provider()).is_ok() {
            // An earlier renewal was interrupted.
            self.install_key(&next)?;
        }
        if !is_due && self.problem().is_none() {
            return Ok(());
        }
        let mut identity = Identity::claimed_by(leaf)
            .ok_or("names no node")
            .map_err(unsuitable(&file))?;
        if let Identity::Node(_, _, hosts) = &mut identity {
            *hosts = hosts.iter().chain(&self.hosts).unique().cloned().collect();
        }
        let certify = |public_key: &[u8]| {
            let end = now + self.config.lifetime;
            let renewed = key.authority.certify(identity.subject(), public_key, end);
            let chain = renewed.map_err(unsuitable(&file))? + &to_pem(&key.link);
            write(&file, &chain, PUBLIC)
        };
        match self.create_key(&next) {
            Ok(new) => certify(&new.public).and_then(|()| self.install_key(&next)),
            // An expired certificate would be worse than the old key, which remains a problem.
            Err(error) if is_due => certify(parsed.public_key().raw).and(Err(error)),
            Err(error) => Err(error),
        }
    }

    /// Writes a new key for the node to `next`.
    fn create_key(&self, next: &Reader) -> Result<NodeKey, FileError> {
        let present = Reader::new("key", &self.files.key);
        if self.is_pair_split {
            return Err(unsuitable(&present)(
                "cannot be replaced, because `admin.tls` shares only one of `cert` and `key` with \
                 `cluster.tls`; let it share both or neither",
            ));
        }
        // A group may use the key as its credential.
        let mode = fs::metadata(&present.path).map_or(0, |file| file.permissions().mode());
        let new = NodeKey::new(None).map_err(unsuitable(&present))?;
        write(next, &new.private, PRIVATE | mode & 0o040)?;
        Ok(new)
    }

    fn install_key(&self, next: &Reader) -> Result<(), FileError> {
        durable::rename(&next.path, &self.files.key).map_err(unwritable(next))
    }

    /// Stores the key of a possible next CA without using it, and returns the CA's hash.
    pub fn stage(&self, text: &str) -> Result<Digest, FileError> {
        let _writing = self.writing.lock();
        let id = self.parse(text)?.id;
        fs::create_dir_all(self.staging_dir()).map_err(unsuitable(&self.key_file()))?;
        write(&self.staged_file(id), text, PRIVATE)?;
        Ok(id)
    }

    /// Signs with the CA `id` from now on, if it has been staged.
    pub fn adopt_staged(&self, id: Digest) -> Result<(), FileError> {
        read(&self.staged_file(id))?.map_or(Ok(()), |text| self.adopt(&text))
    }

    /// Signs with the key in `text` from now on, unless that would be a step back.
    pub fn adopt(&self, text: &str) -> Result<(), FileError> {
        let _writing = self.writing.lock();
        let new = self.parse(text)?;
        if self.read_key()?.is_none_or(|own| new.succeeds(&own)) {
            write(&self.key_file(), text, PRIVATE)?;
        }
        Ok(())
    }

    /// Distrusts all CAs but the one with the hash `id`, if this node signs with it.
    pub fn finish(&self, id: Digest) -> Result<(), FileError> {
        let _writing = self.writing.lock();
        let Some(key) = self.read_key()?.filter(|key| key.id == id) else {
            return Ok(());
        };
        write(&self.ca_file(), &key.certificate(), PUBLIC)?;
        // A node that was down at first has staged nothing.
        let _ = fs::remove_dir_all(self.staging_dir());
        write(
            &self.key_file(),
            key.text.split(BEGIN).next().unwrap_or_default(),
            PRIVATE,
        )
    }

    fn read_key(&self) -> Result<Option<Arc<SigningKey>>, FileError> {
        let text = read(&self.key_file())?;
        if text.as_ref() != self.key().as_ref().map(|key| &key.text) {
            self.key.send_replace(
                text.map(|text| self.parse(&text).map(Arc::new))
                    .transpose()?,
            );
        }
        Ok(self.key())
    }

    fn parse(&self, text: &str) -> Result<SigningKey, FileError> {
        SigningKey::parse(text, &self.ca_file().certificates()?)
            .map_err(unsuitable(&self.key_file()))
    }

    fn ca_file(&self) -> Reader {
        Reader::new("ca", &self.files.ca)
    }

    fn key_file(&self) -> Reader {
        Reader::new("ca_key", &self.config.ca_key)
    }

    fn staging_dir(&self) -> PathBuf {
        self.config.ca_key.with_added_extension("next")
    }

    fn staged_file(&self, id: Digest) -> Reader {
        Reader::new("ca_key", &self.staging_dir().join(id.to_string()))
    }
}

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";

/// Returns the host of `HOST:PORT`, if a certificate can name it.
fn host_of(address: &str) -> Option<String> {
    let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(ip) => (!ip.is_unspecified()).then(|| ip.to_string()),
        Err(_) => is_host(host).then(|| host.to_owned()),
    }
}

/// Checks that `authority` itself has signed `leaf`.
pub(super) fn verify(
    leaf: &CertificateDer<'_>,
    authority: &CertificateDer<'_>,
    time: UnixTime,
) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    verifier
        .map_err(|error| rustls::Error::General(error.to_string()))?
        .verify_client_cert(leaf, &[], time)
        .map(drop)
}

/// Returns the hash by which invitations and rotations name a CA.
pub(super) fn hash_of(certificate: &CertificateDer<'_>) -> Digest {
    Digest::of_parts([certificate.as_ref()])
}

/// Encodes certificates as PEM.
pub fn to_pem<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> String {
    let block = |der: &CertificateDer<'_>| {
        let lines = der
            .chunks(48)
            .map(|chunk| STANDARD.encode(chunk))
            .join("\n");
        format!("{BEGIN}\n{lines}\n-----END CERTIFICATE-----\n")
    };
    certificates.into_iter().map(block).collect()
}

fn read(file: &Reader) -> Result<Option<Zeroizing<String>>, FileError> {
    if file.path.try_exists().is_ok_and(|exists| !exists) {
        return Ok(None);
    }
    Ok(Some(Zeroizing::new(
        String::from_utf8_lossy(&file.bytes()?).into_owned(),
    )))
}

fn write(file: &Reader, text: &str, mode: u32) -> Result<(), FileError> {
    durable::replace(&file.path, text, mode).map_err(unwritable(file))
}

fn unwritable(file: &Reader) -> impl Fn(io::Error) -> FileError {
    |error| {
        unsuitable(file)(format!(
            "cannot be replaced: {error}; the node must be able to write to its directory{}",
            sandbox::write_advice(&error)
        ))
    }
}

fn unsuitable<E: Display>(file: &Reader) -> impl Fn(E) -> FileError {
    |error| file.error(Problem::Unsuitable(error.to_string()))
}
