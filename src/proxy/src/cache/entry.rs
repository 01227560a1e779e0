//! One stored response, and the requests that it matches.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::KeySettings;
use raftgate_observe::Counter;
use raftgate_table::Snapshot;
use smol_str::SmolStr;

use super::copies::Copied;
use super::rules::{Terms, elements};
use super::store::Owner;

pub(crate) const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");

/// The resource that a client has requested. Its entries differ in their context or by `Vary`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) route: Name,
    pub(crate) host: SmolStr,
    /// The normalised path and the query.
    pub(crate) target: SmolStr,
    /// The digest of the headers and cookies that the policy adds to the key, if it adds any.
    pub(crate) parts: Option<[u8; 32]>,
    /// The digest of the caller's identity, for the entries that are not shared.
    pub(crate) caller: Option<[u8; 32]>,
}

/// Appends a field with its length, so that no two lists of fields have the same bytes.
pub(crate) fn append(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend_from_slice(&(field.len() as u32).to_le_bytes());
    bytes.extend_from_slice(field);
}

/// Returns the values of the headers `names`, in a form that can be compared.
pub(crate) fn selecting(names: &[HeaderName], request: &HeaderMap) -> Vec<u8> {
    let mut bytes = Vec::new();
    for name in names {
        elements(request, name).for_each(|element| append(&mut bytes, element));
        bytes.extend_from_slice(&[0, 0, 0, 0, request.contains_key(name).into()]);
    }
    bytes
}

/// A response, as the backend has sent it.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) terms: Terms,
    pub(crate) owner: Owner,
    /// The other facts that the response may depend on, such as the service.
    pub(crate) context: Box<[u8]>,
    selecting: Box<[u8]>,
    status: StatusCode,
    version: Version,
    headers: Box<[(HeaderName, HeaderValue)]>,
    pub(crate) body: Bytes,
    pub(super) copy: OnceLock<Copied>,
    pub(crate) requested_at: Instant,
    /// The status version at which the fetch began.
    pub(crate) status_version: u64,
    /// The last status version that is known to have no purge for this entry.
    checked_version: AtomicU64,
    /// The route's counter of hits, which is slow to find by its labels.
    pub(crate) hits: OnceLock<Counter>,
}

/// The facts about the request that has fetched an entry.
pub(crate) struct Origin<'a> {
    pub(crate) owner: &'a Owner,
    pub(crate) context: &'a [u8],
    pub(crate) headers: &'a HeaderMap,
    pub(crate) requested_at: Instant,
    pub(crate) status_version: u64,
}

impl Entry {
    /// Creates an entry with an empty body.
    pub(crate) fn new<B>(response: &Response<B>, terms: Terms, origin: &Origin<'_>) -> Entry {
        // The values are copied, because they would keep the connection's whole buffer.
        let values = Vec::from_iter(response.headers().values().map(HeaderValue::as_bytes));
        let mut values = Bytes::from(values.concat());
        let headers = response.headers().iter().filter_map(|(name, value)| {
            Some((
                name.clone(),
                HeaderValue::from_maybe_shared(values.split_to(value.len())).ok()?,
            ))
        });
        Entry {
            selecting: selecting(&terms.vary, origin.headers).into(),
            terms,
            owner: origin.owner.clone(),
            context: origin.context.into(),
            status: response.status(),
            version: response.version(),
            headers: headers.collect(),
            body: Bytes::new(),
            copy: OnceLock::new(),
            requested_at: origin.requested_at,
            status_version: origin.status_version,
            checked_version: AtomicU64::new(origin.status_version),
            hits: OnceLock::new(),
        }
    }

    /// Returns the memory that the entry uses.
    pub(crate) fn size(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| {
            size_of::<(HeaderName, HeaderValue)>() + name.as_str().len() + value.len() + 16
        });
        let allocated = self.body.len()
            + self.context.len()
            + self.selecting.len()
            + size_of_val(&*self.terms.vary)
            + headers.sum::<usize>();
        // The allocator rounds sizes up.
        size_of::<Entry>() + allocated + allocated / 8
    }

    pub(crate) fn head(&self) -> Response<()> {
        let mut head = Response::new(());
        *head.status_mut() = self.status;
        *head.version_mut() = self.version;
        let headers = head.headers_mut();
        headers.reserve(self.headers.len() + 3);
        for (name, value) in &self.headers {
            headers.append(name, value.clone());
        }
        head
    }

    pub(crate) fn header(&self, name: &HeaderName) -> Option<&HeaderValue> {
        self.headers
            .iter()
            .find(|(own, _)| own == name)
            .map(|(_, value)| value)
    }

    pub(crate) fn age(&self) -> Duration {
        self.terms.initial_age + time::since(self.requested_at)
    }

    /// Returns true if the entry has been stale for less than `tolerance`.
    pub(crate) fn is_within(&self, tolerance: Duration) -> bool {
        self.age() < self.terms.lifetime + tolerance
    }

    pub(crate) fn matches(&self, context: &[u8], request: &HeaderMap) -> bool {
        *self.context == *context && *self.selecting == *selecting(&self.terms.vary, request)
    }

    /// Returns true if both entries are for the same requests.
    pub(crate) fn is_same_variant(&self, other: &Entry) -> bool {
        self.context == other.context
            && (self.terms.vary != other.terms.vary || self.selecting == other.selecting)
    }

    pub(crate) fn is_purged(&self, key: &Key, settings: &KeySettings, table: &Snapshot) -> bool {
        let version = table.status().version();
        if version <= self.checked_version.load(Ordering::Relaxed) {
            return false;
        }
        let has_tag = |tag: &str| {
            let lines = self
                .headers
                .iter()
                .filter(|(name, _)| name == CACHE_TAG || name == "surrogate-key");
            lines
                .flat_map(|(_, line)| line.as_bytes().split(|it| b", \t".contains(it)))
                .any(|own| own.eq_ignore_ascii_case(tag.as_bytes()))
        };
        let purges = table.purges_since(&key.route, self.status_version);
        let is_purged = purges.iter().any(|it| {
            it.selector
                .covers(&key.host, &key.target, settings, has_tag)
        });
        if !is_purged {
            self.checked_version.fetch_max(version, Ordering::Relaxed);
        }
        is_purged
    }
}
