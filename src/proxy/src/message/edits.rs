//! Changes the attributes of cookies and the start of `Location`.

use http::HeaderMap;
use http::header::{LOCATION, SET_COOKIE};
use raftgate_model::header_value;
use raftgate_model::spec::{CookieEdit, HeaderEdits};

pub(crate) fn apply(edits: &HeaderEdits, headers: &mut HeaderMap) {
    if edits.cookies.is_none() && edits.location.is_empty() {
        return;
    }
    for (name, value) in headers.iter_mut() {
        let old = value.as_bytes();
        let new = match *name {
            SET_COOKIE => edits.cookies.as_ref().and_then(|edit| cookie(edit, old)),
            LOCATION => edits
                .location
                .iter()
                .find_map(|(from, to)| location(from, to, old)),
            _ => None,
        };
        if let Some(new) = new.and_then(|it| header_value(it).ok()) {
            *value = new;
        }
    }
}

fn location(from: &str, to: &str, old: &[u8]) -> Option<Vec<u8>> {
    let mut new = [to.as_bytes(), old.strip_prefix(from.as_bytes())?].concat();
    // Browsers would read a second slash as the start of another host.
    while !to.starts_with("//") && matches!(new[..], [b'/', b'/' | b'\\', ..]) {
        new.remove(1);
    }
    Some(new)
}

fn name_of(pair: &[u8]) -> &[u8] {
    pair.split(|byte| *byte == b'=')
        .next()
        .unwrap_or_default()
        .trim_ascii()
}

fn cookie(edit: &CookieEdit, old: &[u8]) -> Option<Vec<u8>> {
    let mut parts = old.split(|byte| *byte == b';');
    let pair = parts.next()?;
    if !edit.names.is_empty() && edit.names.iter().all(|it| it.as_bytes() != name_of(pair)) {
        return None;
    }
    // Browsers refuse such a cookie if it has a domain.
    let is_of_host = name_of(pair).starts_with(b"__Host-");
    let changes = edit
        .attributes
        .iter()
        .filter(|(name, _)| !(is_of_host && *name == "Domain"));
    let is_kept = |part: &&[u8]| {
        let name = name_of(part);
        !name.is_empty()
            && !changes
                .clone()
                .any(|(own, _)| name.eq_ignore_ascii_case(own.as_bytes()))
    };
    let added = changes
        .clone()
        .filter_map(|(_, text)| Some(text.as_ref()?.as_bytes()));
    let kept = parts.filter(is_kept).map(<[u8]>::trim_ascii);
    Some(Vec::from_iter([pair].into_iter().chain(kept).chain(added)).join(&b"; "[..]))
}
