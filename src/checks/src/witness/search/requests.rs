//! Chooses the parts of a request that several matches accept.

use std::collections::BTreeSet;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method};
use itertools::Itertools as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_model::header_value;
use raftgate_model::spec::{PathMatch, Subject, ValueMatch};

use super::{Search, rewrites_path};
use crate::witness::changes::{Area, common_host};
use crate::witness::judge::example_host;
use crate::witness::language::prefix;
use crate::witness::request::{Entrance, Witness};
use raftgate_table::decision::CALL_TYPE;
use raftgate_table::index::ANY_HOST;

impl Search<'_> {
    /// Returns a request with the method, headers and query of all areas, unless they contradict each other.
    pub(super) fn conditions(&self, areas: &[Area<'_>]) -> Option<Witness> {
        let is_call = areas.iter().any(|area| area.rule.is_grpc);
        let named = areas
            .iter()
            .filter_map(|area| area.conditions.method.cloned());
        // The search also tries each call as a GET.
        let methods = named
            .filter(|method| !is_call || method != Method::GET)
            .chain(is_call.then_some(Method::POST))
            .chain(areas[0].is_stream.then_some(Method::CONNECT));
        let method = methods.dedup().at_most_one().ok()?.unwrap_or_default();
        let mut headers = HeaderMap::from_iter(is_call.then_some((CONTENT_TYPE, CALL_TYPE)));
        let wanted = areas.iter().flat_map(|area| &area.conditions.headers);
        for header in wanted.clone() {
            let same = wanted.clone().filter(|other| other.name == header.name);
            let values = same.map(|other| &other.value).collect_vec();
            // A backend may read a value that an expression accepts as the one that the other rule names.
            let of_expression = || {
                let mut all = values.iter().filter(|_| Subject::is_field(&header.name));
                let expression = all.find(|value| !matches!(value, ValueMatch::Exact(_)))?;
                self.solver.value(&[expression])
            };
            let value = self.solver.value(&values).or_else(of_expression)?;
            let computed =
                Subject::is_computed(&header.name).then(|| Subject::encode(Some(&value)));
            headers.insert(&header.name, computed.or_else(|| header_value(value).ok())?);
        }
        let mut query = Vec::new();
        let wanted = areas.iter().flat_map(|area| &area.conditions.query_params);
        for name in wanted.clone().map(|parameter| &parameter.name).unique() {
            let same = wanted.clone().filter(|other| other.name == *name);
            let value = self
                .solver
                .value(&same.map(|other| &other.value).collect_vec())?;
            query.push(
                [name, &value]
                    .iter()
                    .map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC))
                    .join("="),
            );
        }
        Some(Witness {
            entrance: Entrance::Port(0),
            host: String::new(),
            path: String::new(),
            method,
            query: (!query.is_empty()).then(|| query.join("&")),
            headers,
        })
    }

    /// Returns the sockets and hosts at which a rule of `areas` can get the requests that all of them match.
    pub(super) fn destinations(&self, areas: &[Area<'_>]) -> BTreeSet<(Entrance, String)> {
        let mut destinations = BTreeSet::new();
        let shared = areas
            .iter()
            .try_fold(ANY_HOST, |host, area| common_host(host, area.host));
        for (entrance, listeners) in self.old.entrances.iter().chain(&self.new.entrances) {
            for open in listeners.iter().map(|listener| &listener.open) {
                let is_served = open.role.stream.is_some() == areas[0].is_stream
                    && areas.iter().any(|area| open.serves(area.rule.listeners()));
                let host = shared.filter(|_| is_served).and_then(|host| {
                    common_host(host, open.hostname.as_deref().unwrap_or(ANY_HOST))
                });
                let Some(host) = host else { continue };
                let covered = self
                    .changes
                    .places
                    .iter()
                    .flat_map(|place| &place.hostnames);
                let hosts = covered
                    .filter_map(|covered| common_host(host, covered))
                    .chain([host]);
                destinations.extend(hosts.map(|host| (entrance.clone(), example_host(host))));
            }
        }
        destinations
    }

    /// Returns the prefixes within `areas` at which a place may begin or end.
    pub(super) fn borders(&self, areas: &[Area<'_>]) -> Option<Vec<PathMatch>> {
        let mut borders = BTreeSet::new();
        let places = self.changes.places.iter();
        for path in places.flat_map(|place| place.paths.iter().chain(&place.except_paths)) {
            self.solver.spend(1)?;
            borders.insert(path.clone());
            // A place also covers other spellings, which only patterns route alike.
            if areas
                .iter()
                .any(|area| area.start != area.path().value.as_str())
            {
                borders.insert(path.to_ascii_uppercase());
            }
            // A rewrite can replace the start of a path with any start of the place.
            for area in areas.iter().filter(|area| rewrites_path(area)) {
                let start = area.start.trim_end_matches('/');
                borders.extend(
                    path.match_indices('/')
                        .map(|(index, _)| format!("{start}{}", &path[index..])),
                );
            }
        }
        borders.retain(|path| areas.iter().all(|area| area.may_start_with(path)));
        Some(
            borders
                .iter()
                .sorted_by_key(|path| path.contains(char::is_uppercase))
                .map(|path| prefix(path))
                .collect(),
        )
    }
}
