//! The state of certificates, and requests to renew one or to replace an account.

use std::collections::BTreeMap;

use axum::extract::Request;
use http::StatusCode;
use raftgate_api::{self as api, CertificateState, field_names};
use raftgate_identity::secrets::Keyring;
use raftgate_model::acme::{AcmeAccount, Pause, RenewalRequest, Schedule, ordered_hosts};
use raftgate_model::kinds::columns::joined;
use raftgate_model::{Kind, ResourceKey, State, Status, Stored as _, Timestamp, hostname};
use raftgate_table::acme::{Attempt, Issuer, Wait, Wanted, account_url};
use raftgate_table::{Certificate, Snapshot};

use super::domains::{is_visible, waiting_for_dns};
use crate::Shared;
use crate::protocol::body::{Received, offload};
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{state_for, table_of};
use crate::protocol::fields::Fields;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, json_at, now, ok_at, time};
use crate::write::proposal::write_status;

/// The maximum number of back-offs that the replacement of an account ends.
const RENEWALS_MAX: usize = 1_000;

/// `GET /v1/certificate-states`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let state = state_for(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    offload(usize::MAX, move || {
        let prefix = call.parameters.get("prefix").unwrap_or_default();
        let mut items = states(&state, &table);
        items.retain(|item| {
            item.name.starts_with(prefix) && call.principal.sees_certificate(&item.name)
        });
        let keyring = shared.admin.live.keyring();
        let issuers = table.acme_issuers().filter(|_| call.principal.sees_all());
        let accounts = issuers.map(|it| account(&table, it, &keyring)).collect();
        let body = api::CertificateStates { items, accounts };
        Ok(ok_at(state.revision(), &body))
    })
    .await
}

/// `POST /v1/renewals`
pub(crate) async fn renew(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let name = only_field(&shared, &call, request, field_names::<api::Renewal>()).await?;
    let name = hostname::to_ascii(&name).to_ascii_lowercase();
    let state = call.read(&shared).await?;
    let table = table_of(&shared, &call, &state).await?;
    // A further check of the DNS records costs nothing at the CA.
    if !(is_visible(&table, &call.principal, &name) && waiting_for_dns(&table, &name).is_some()) {
        call.principal.check_unscoped(
            "renew certificates, because all teams share the CA's limits; \
                 a team can only have a host in the state WaitingForDns checked again",
        )?;
    }
    let predict = move || {
        let all = table.wanted_certificates();
        let is_named = |it: &Wanted| {
            it.name.as_str() == name || it.name.as_str().ends_with(&format!(":{name}"))
        };
        let index = all.iter().position(is_named).ok_or_else(|| {
            Problem::not_found(format!(
                "{name:?} is neither a Certificate with `acme` nor a host that an ACMEIssuer's \
                 `routes` selects; see `raftgate get certificates`"
            ))
        })?;
        let (_, id) = all[index].source.clone().map_err(Problem::conflict)?;
        let attempt = table.attempts(&all, Some(&id), now()).swap_remove(index);
        let attempt =
            attempt.ok_or_else(|| Problem::internal("the certificate has no next attempt"))?;
        let body = api::RenewalResult {
            name: all[index].name.to_string(),
            next_attempt_at: time(attempt.at),
            waits_for: if attempt.standing.is_unchecked() {
                Wait::Dns
            } else {
                attempt.wait
            }
            .to_string(),
        };
        Ok((id, body))
    };
    let (id, body) = offload(usize::MAX, predict).await?;
    write_status(&shared, &call, vec![RenewalRequest {}.put(&id)]).await?;
    Ok(json_at(StatusCode::ACCEPTED, state.revision(), &body))
}

/// `POST /v1/acme-accounts`
pub(crate) async fn replace_account(Admitted(shared, call): Admitted, request: Request) -> Reply {
    call.principal
        .check_unscoped("replace an account at a CA, because all teams share it")?;
    let fields = field_names::<api::AccountReplacement>();
    let name = only_field(&shared, &call, request, fields).await?;
    let state = call.read(&shared).await?;
    let table = table_of(&shared, &call, &state).await?;
    let issuer = table.acme_issuers().find(|it| it.name.as_str() == name);
    let account_id = issuer.map(|it| it.account_id.clone()).ok_or_else(|| {
        Problem::not_found(format!(
            "ACMEIssuer {name:?} does not exist; see `raftgate get issuers`"
        ))
    })?;
    let sharing = table
        .acme_issuers()
        .filter(|it| it.account_id == account_id);
    let issuers = sharing.map(|it| it.name.to_string()).collect();
    let mut documents = vec![AcmeAccount::remove(&account_id)];
    let ids = offload(usize::MAX, move || Ok(to_order_again(&table, &account_id))).await?;
    documents.extend(ids.iter().map(|id| RenewalRequest {}.put(id)));
    write_status(&shared, &call, documents).await?;
    let body = api::AccountReplacementResult {
        orders: ids.len(),
        issuers,
    };
    Ok(json_at(StatusCode::ACCEPTED, state.revision(), &body))
}

/// Returns the IDs of an account's failed certificates. Without any, it returns the one that is due
/// next, so that the new account is created now and its URL is known.
fn to_order_again(table: &Snapshot, account_id: &str) -> Vec<String> {
    let sources = table.wanted_certificates().into_iter();
    let sources = sources.filter_map(|it| it.source.ok());
    let mut all: Vec<_> = sources
        .filter(|(issuer, _)| issuer.account_id == account_id)
        .map(|(_, id)| (Schedule::read(table.status(), &id).unwrap_or_default(), id))
        .collect();
    all.sort_by_key(|(schedule, _)| (schedule.message.is_none(), schedule.renew_at));
    let failed = all.partition_point(|(schedule, _)| schedule.message.is_some());
    let chosen = all.into_iter().take(failed.clamp(1, RENEWALS_MAX));
    chosen.map(|(_, id)| id).collect()
}

/// Reads a body whose only field is a string.
async fn only_field(
    shared: &Shared,
    call: &Call,
    request: Request,
    names: &'static [&'static str],
) -> Result<String, Problem> {
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
    let (body, _share) = received.json().await?;
    let fields = Fields::read(&body, "", names).map_err(Problem::invalid)?;
    let text = fields.string(names[0]).map(str::to_owned);
    text.map_err(|error| Problem::invalid(vec![error]))
}

fn pauses(status: &Status) -> Vec<Pause> {
    let all = Pause::all(status).map(|(_, pause)| pause);
    all.filter(|pause| pause.is_active(now())).collect()
}

fn account(table: &Snapshot, issuer: &Issuer, keyring: &Keyring) -> api::AcmeAccount {
    let pauses = pauses(table.status());
    api::AcmeAccount {
        issuer: issuer.name.to_string(),
        url: account_url(table.status(), keyring, &issuer.account_id),
        paused_until: issuer.pause(&pauses, &[], true).map(|it| time(it.until)),
    }
}

fn states(state: &State, table: &Snapshot) -> Vec<CertificateState> {
    let wanted = table.wanted_certificates();
    let attempts = table.attempts(&wanted, None, now());
    let ordered = wanted.iter().zip(attempts);
    let mut ordered = BTreeMap::from_iter(
        ordered.map(|(own, attempt)| (&own.name, automatic(table, own, attempt))),
    );
    let mut items = Vec::new();
    for resource in state.resources_after(Kind::Certificate, None) {
        let name = &resource.key.name;
        let spec: serde_json::Value = serde_json::from_slice(&resource.spec).unwrap_or_default();
        items.push(CertificateState {
            revision: Some(resource.revision),
            updated_at: Some(time(resource.updated_at)),
            default: spec["default"] == true,
            ..ordered
                .remove(name)
                .unwrap_or_else(|| manual(table, &resource.key))
        });
    }
    items.extend(ordered.into_values());
    items
}

fn manual(table: &Snapshot, key: &ResourceKey) -> CertificateState {
    let certificate = table.certificate(&key.name);
    CertificateState {
        name: key.name.to_string(),
        hosts: certificate.map(|it| it.hosts.clone()).unwrap_or_default(),
        state: certificate.map_or("Unusable", |it| validity(it)).to_owned(),
        expires_at: certificate.map(|it| expiry(it)),
        message: table.reason_not_compiled(key).map(str::to_owned),
        ..CertificateState::default()
    }
}

pub(super) fn automatic(
    table: &Snapshot,
    wanted: &Wanted,
    attempt: Option<Attempt>,
) -> CertificateState {
    let certificate = table.certificate_of(wanted);
    let mut item = CertificateState {
        name: wanted.name.to_string(),
        hosts: wanted.hosts.clone(),
        issuer: Some(wanted.issuer_name.to_string()),
        expires_at: certificate.map(|it| expiry(it)),
        message: wanted.source.clone().err(),
        note: note(table, wanted),
        ..CertificateState::default()
    };
    let mut unusable = None;
    let mut delay = None;
    let mut waits_for_dns = false;
    if let (Ok((_, id)), Some(Attempt { standing, at, wait })) = (&wanted.source, attempt) {
        delay = matches!(wait, Wait::Pause(_) | Wait::Budget).then(|| format!("waits for {wait}"));
        unusable = table.issued_error(id).map(str::to_owned);
        item.updated_at = standing
            .schedule
            .validity
            .map(|(issued_at, _)| time(issued_at));
        item.next_attempt_at = Some(time(at));
        item.waits_for = Some(wait.to_string());
        let fault = standing.dns_fault();
        waits_for_dns = fault.is_some_and(|fault| !fault.is_own);
        let of_dns = fault.map(|fault| fault.error.as_ref().unwrap_or(&fault.message).clone());
        item.message = unusable.clone().or(of_dns).or(standing.schedule.message);
    }
    let state = match certificate {
        Some(certificate) => validity(certificate),
        None if wanted.is_skipped => "Skipped",
        None if unusable.is_some() => "Unusable",
        None if waits_for_dns => "WaitingForDns",
        None if item.message.is_some() => "Failed",
        None => "Pending",
    };
    state.clone_into(&mut item.state);
    match item.message {
        Some(_) => item.note = delay.or(item.note),
        None => item.message = delay,
    }
    item
}

/// Returns the reason why the fallback cannot step in, or its result if it has.
pub(super) fn fallback_note(table: &Snapshot, wanted: &Wanted) -> Option<String> {
    let name = table
        .acme_issuer(&wanted.issuer_name)?
        .spec
        .fallback
        .as_ref()?;
    let text = match table.fallback_source(wanted)? {
        Err(reason) => reason,
        Ok((_, id)) => {
            let schedule = Schedule::read(table.status(), &id)?;
            let expiry = Timestamp::of_seconds(table.certificate_of(wanted)?.chain_end());
            let is_served = schedule.validity.is_some_and(|(_, end)| end == expiry);
            let served = is_served.then(|| "its certificate is served".to_owned());
            schedule.message.or(served)?
        }
    };
    Some(format!("the fallback {name}: {text}"))
}

fn note(table: &Snapshot, wanted: &Wanted) -> Option<String> {
    let former = table.former_ca_of(wanted).map(|server| {
        format!("the certificate is from the former CA {server}, which clients may not trust")
    });
    let of_order = || {
        let ordered = ordered_hosts(&wanted.hosts);
        let omitted = wanted.hosts.iter().filter(|it| !ordered.contains(it));
        let omitted = joined(&omitted.cloned().collect::<Vec<_>>());
        (ordered != wanted.hosts)
            .then(|| format!("the order omits {omitted}, which its wildcard covers"))
    };
    former
        .or_else(|| fallback_note(table, wanted))
        .or_else(of_order)
}

/// Returns the state of a certificate that this node can serve.
pub(super) fn validity(certificate: &Certificate) -> &'static str {
    match now().seconds() {
        now if certificate.is_valid_at(now) => "Valid",
        now if now < certificate.not_before => "NotYetValid",
        _ => "Expired",
    }
}

pub(super) fn expiry(certificate: &Certificate) -> String {
    time(Timestamp::of_seconds(certificate.chain_end()))
}
