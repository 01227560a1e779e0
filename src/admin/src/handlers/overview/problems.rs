//! The kinds of problems. Each has a Prometheus alert with the same name in
//! `cluster/monitoring/alerts.yml`.

use crate::api::Alert;
use crate::model::Timestamp;
use crate::protocol::render::now;

const HOUR_MILLIS: u64 = 3_600_000;
pub(super) const DAY_MILLIS: u64 = 24 * HOUR_MILLIS;
pub(super) const CERTIFICATE_WARNING_DAYS: u64 = 14;

/// A kind of problem. Its alert is named `Raftgate` followed by the variant's name.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rule {
    NoQuorum,
    MemberUnreachable,
    StorageFailed,
    Diverged,
    RevisionOutdated,
    TableFrozen,
    FurtherWrites,
    OldDisk,
    OtherCluster,
    NotReceiving,
    SecondAddress,
    ClockSkew,
    DiskHung,
    PeerPortUnreachable,
    LargePacketsLost,
    WritesFailing,
    BackupFailing,
    KeyNotExported,
    RenewalFailing,
    PromotionFailing,
    RotationUnfinished,
    ConnectionsRefused,
    LogLinesLost,
    TooFewVoters,
    NodeCertificateExpiring,
    RouteFailing,
    ChangeHarmful,
    GuardSkipped,
    EndpointExcluded,
    BreakerOpen,
    ScriptFailing,
    LoginFailing,
    ResourceNotServed,
    ListenerFailed,
    RegistryFailing,
    CertificateExpiring,
    CertificateNotRenewed,
    TokenExpiring,
    CredentialExpiring,
    EncryptionKeysDiffer,
    ReloadIncomplete,
    IssuerFailing,
    QuotaFull,
    FallbackInUse,
}

impl Rule {
    pub(crate) fn warning(self, text: impl Into<String>, detail: impl Into<String>) -> Alert {
        Alert {
            name: format!("Raftgate{self:?}"),
            severity: "warning".to_owned(),
            text: text.into(),
            detail: detail.into(),
            ..Alert::default()
        }
    }

    pub(crate) fn notice(self, text: impl Into<String>, detail: impl Into<String>) -> Alert {
        Alert {
            severity: "notice".to_owned(),
            ..self.warning(text, detail)
        }
    }

    pub(super) fn critical(self, text: impl Into<String>, detail: impl Into<String>) -> Alert {
        self.warning(text, detail).critical_if(true)
    }
}

/// Returns true if `expiry` has passed or is less than `days` away.
pub(super) fn is_near(expiry: Timestamp, days: u64) -> bool {
    expiry < now().plus_millis(days * DAY_MILLIS)
}

/// Describes an expiry, as in `expires in 9 days`.
pub(super) fn expiry_phrase(expiry: Timestamp) -> String {
    match expiry.0.checked_sub(now().0).map(|left| left / HOUR_MILLIS) {
        None => "has expired".to_owned(),
        Some(0..2) => "expires within 2 hours".to_owned(),
        Some(hours @ 2..48) => format!("expires in {hours} hours"),
        Some(hours) => format!("expires in {} days", hours / 24),
    }
}
