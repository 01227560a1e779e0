//! Lets a node that has the CA's key sign its own certificate, and replace the CA.
//!
//! The file `ca_key` decides everything, and [`Signer::refresh`] makes the other files follow it.
//! During a rotation, it has the new CA's key, its certificate, and a *link*: the same CA, signed by
//! the old one. The node presents the link, so that those who know only the old CA still accept it.
//! A renewal keeps the node's own key, so each step replaces one file and survives a crash.

use std::fmt::{self, Display};
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use itertools::Itertools as _;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::files::{Problem, Reader};
use super::names::{Identity, parse};
use super::{Authority, AuthorityError, FileError, PeerFiles, Validity, provider};
use crate::config::RenewalConfig;
use crate::durable::{self, PRIVATE, PUBLIC};
use crate::model::{Digest, Timestamp, pem};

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

/// The owner of a node's certificate files. Methods that return a `Result` block on the disk.
#[derive(Debug)]
pub struct Signer {
    files: PeerFiles,
    config: RenewalConfig,
    key: watch::Sender<Option<Arc<SigningKey>>>,
    problem: watch::Sender<Option<String>>,
    writing: Mutex<()>,
}

impl Signer {
    /// Reads the CA's key, if the node has received it, and writes nothing.
    pub fn open(files: PeerFiles, config: RenewalConfig) -> Result<Signer, FileError> {
        let signer = Signer {
            files,
            config,
            key: watch::Sender::default(),
            problem: watch::Sender::default(),
            writing: Mutex::default(),
        };
        signer.read_key()?;
        Ok(signer)
    }

    /// Returns the CA with which this node signs, once it has the key.
    pub fn key(&self) -> Option<Arc<SigningKey>> {
        self.key.borrow().clone()
    }

    /// Returns the reason why the last renewal has failed.
    pub fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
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

    /// Signs the node's certificate again if `is_forced`, at half its life, or after a change of the CA.
    /// Blocks on the disk. A failure becomes the [problem](Signer::problem).
    pub fn refresh(&self, now: SystemTime, is_forced: bool) {
        let _writing = self.lock();
        self.problem.send_replace(
            self.sign(now, is_forced)
                .err()
                .map(|error| error.to_string()),
        );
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
        if !is_forced && is_young && rest == key.link.as_slice() && key.has_signed(leaf) {
            return Ok(());
        }
        let identity = Identity::claimed_by(leaf)
            .ok_or("names no node")
            .map_err(unsuitable(&file))?;
        let renewed = key.authority.certify(
            identity.subject(),
            parsed.public_key().raw,
            now + self.config.lifetime,
        );
        write(
            &file,
            &(renewed.map_err(unsuitable(&file))? + &to_pem(&key.link)),
            PUBLIC,
        )
    }

    /// Stores the key of a possible next CA without using it, and returns the CA's hash.
    pub fn stage(&self, text: &str) -> Result<Digest, FileError> {
        let _writing = self.lock();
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
        let _writing = self.lock();
        let new = self.parse(text)?;
        if self.read_key()?.is_none_or(|own| new.succeeds(&own)) {
            write(&self.key_file(), text, PRIVATE)?;
        }
        Ok(())
    }

    /// Distrusts all CAs but the one with the hash `id`, if this node signs with it.
    pub fn finish(&self, id: Digest) -> Result<(), FileError> {
        let _writing = self.lock();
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

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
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
    let written = durable::replace(&file.path, text, mode);
    written
        .map_err(|error| format!("cannot be replaced: {error}"))
        .map_err(unsuitable(file))
}

fn unsuitable<E: Display>(file: &Reader) -> impl Fn(E) -> FileError {
    |error| file.error(Problem::Unsuitable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Subject;

    const DAY: Duration = Duration::from_secs(86_400);

    fn signer(dir: &std::path::Path) -> Signer {
        let ca = Authority::create(3650).unwrap();
        let node = Authority::load(&ca.certificate, &ca.key)
            .unwrap()
            .issue(
                Subject::Node {
                    cluster: "c",
                    id: 1,
                    hosts: &["a.test".into()],
                },
                365,
            )
            .unwrap();
        let [ca, ca_key, cert, key] = [
            ("ca", &ca.certificate),
            ("ca-key", &ca.key),
            ("node", &node.certificate),
            ("key", &node.key),
        ]
        .map(|(name, text)| {
            fs::write(dir.join(name), text).unwrap();
            dir.join(name)
        });
        Signer::open(
            PeerFiles { ca, cert, key },
            RenewalConfig {
                ca_key,
                lifetime: 90 * DAY,
            },
        )
        .unwrap()
    }

    fn chain_at(signer: &Signer, now: SystemTime) -> Vec<CertificateDer<'static>> {
        signer.refresh(now, false);
        assert_eq!(signer.problem(), None);
        assert_eq!(
            crate::tls::PeerTls::load(signer.files.clone(), "c")
                .unwrap()
                .node_id(),
            1
        );
        Reader::new("cert", &signer.files.cert)
            .certificates()
            .unwrap()
    }

    #[test]
    fn a_certificate_is_renewed_at_half_its_life_and_after_a_jump_of_the_clock() {
        let dir = tempfile::tempdir().unwrap();
        let signer = signer(dir.path());
        let start = SystemTime::now();
        for (day, end) in [(0, 90), (44, 90), (46, 136), (730, 820), (1, 91)] {
            let validity = Validity::of(&chain_at(&signer, start + day * DAY)[0]).unwrap();
            assert_eq!(validity.ends_at, Timestamp::of(start + end * DAY).seconds());
            assert!(validity.begins_at < Timestamp::of(start).seconds());
        }
        fs::create_dir(dir.path().join("node.new")).unwrap();
        signer.refresh(start, true);
        assert!(signer.problem().unwrap().contains("cannot be replaced"));
    }

    #[test]
    fn only_the_chosen_successor_is_adopted_and_there_is_no_way_back() {
        let dir = tempfile::tempdir().unwrap();
        let signer = signer(dir.path());
        let now = SystemTime::now();
        let old = signer.key().unwrap();
        let before = chain_at(&signer, now);
        let [chosen, rival] = [(); 2].map(|()| {
            let new = Authority::create_lasting(Some(&old.authority)).unwrap();
            signer
                .stage(&[new.key.as_str(), &new.certificate].concat())
                .unwrap()
        });
        assert_eq!(chain_at(&signer, now), before);
        signer.adopt_staged(chosen).unwrap();
        signer.adopt_staged(rival).unwrap();
        signer.adopt(&old.text).unwrap();
        signer.finish(rival).unwrap();
        let during = chain_at(&signer, now);
        let new = signer.key().unwrap();
        assert_eq!((new.id, during.len()), (chosen, 2));
        assert!(new.allows_link() && !old.allows_link());
        assert!(new.retires(&before[0]) && !new.retires(&during[0]));
        signer.finish(chosen).unwrap();
        assert_eq!(chain_at(&signer, now).len(), 1);
        assert_eq!(
            fs::read_to_string(&signer.files.ca).unwrap(),
            new.certificate()
        );
        assert!(signer.adopt(&old.text).is_err());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4);
    }
}
