//! Declares and parses the fields for Cloudflare and Route 53.

use super::fields::{SEALED, TEXT};
use super::parse::url;
use super::settings::{AccessKey, Credentials, Hosted};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Type};
use crate::spec::Secret;

pub(super) fn cloudflare_fields() -> Type {
    Type::object([
        Field::new(
            "token",
            SEALED,
            "An API token with the permissions `Zone:Read` and `DNS:Edit`.",
        ),
        Field::new(
            "credentials",
            TEXT,
            "The name of a token in the nodes' `acme.cloudflare`, in place of `token` and `url`.",
        ),
        Field::new(
            "zoneId",
            TEXT,
            "The zone's ID. Defaults to the closest active zone.",
        ),
        Field::new("url", TEXT, "The URL of the API. Defaults to Cloudflare's."),
    ])
}

pub(super) fn route53_fields() -> Type {
    Type::object([
        Field::new("accessKeyId", TEXT, "The ID of an access key."),
        Field::new("secretAccessKey", SEALED, "The key's secret."),
        Field::new(
            "credentials",
            TEXT,
            "The name of a key in the nodes' `acme.route53`, in place of the key and `url`.",
        ),
        Field::new(
            "zoneId",
            TEXT,
            "The hosted zone's ID. Defaults to the closest public zone.",
        ),
        Field::new("url", TEXT, "The URL of the API. Defaults to Amazon's."),
    ])
}

pub(super) fn cloudflare(cursor: &Cursor<'_>, report: &mut Report) -> Option<Hosted<Secret>> {
    hosted(cursor, &["token"], report, |object, report| {
        secret(&object.require("token", report)?, report)
    })
}

pub(super) fn route53(cursor: &Cursor<'_>, report: &mut Report) -> Option<Hosted<AccessKey>> {
    let fields = ["accessKeyId", "secretAccessKey"];
    hosted(cursor, &fields, report, |object, report| {
        let id = object.read("accessKeyId", identifier, report);
        let secret = secret(&object.require("secretAccessKey", report)?, report)?;
        Some(AccessKey { id: id?, secret })
    })
}

/// Parses a provider whose own credentials are in `fields`.
fn hosted<T>(
    cursor: &Cursor<'_>,
    fields: &[&'static str],
    report: &mut Report,
    read: impl FnOnce(&Object<'_>, &mut Report) -> Option<T>,
) -> Option<Hosted<T>> {
    let object = cursor.object(report)?;
    // Amazon's API and command line show the ID with this prefix.
    let zone = |text: &str| identifier(text.trim().trim_start_matches("/hostedzone/"));
    let zone_id = object.optional("zoneId", |field| field.read(zone, report));
    let credentials = match object.get("credentials") {
        Some(name) => {
            for field in fields
                .iter()
                .chain(&["url"])
                .filter_map(|it| object.get(it))
            {
                field.fail(report, "cannot be combined with `credentials`");
            }
            Credentials::Named(name.read(identifier, report)?)
        }
        None => {
            let url = object.optional("url", |field| field.read(api_url, report));
            Credentials::Stored {
                secret: read(&object, report)?,
                url: url?,
            }
        }
    };
    Some(Hosted {
        credentials,
        zone_id: zone_id?,
    })
}

fn identifier(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if text.is_empty() || !text.chars().all(is_allowed) {
        return Err("must consist of letters, digits, `-` and `_`");
    }
    Ok(text.to_owned())
}

/// Checks the URL of an API that receives credentials, and returns it without a final slash.
pub fn api_url(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    match url(text).filter(|server| server.is_private() && !text.contains('?')) {
        Some(_) => Ok(text.trim_end_matches('/').to_owned()),
        None => Err("must be an https:// URL without a query or credentials"),
    }
}
