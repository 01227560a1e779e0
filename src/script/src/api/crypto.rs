//! The global `crypto`.

use aws_lc_rs::{constant_time, digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use mlua::{Error, Lua, LuaString, Result, Table};

fn algorithm(name: &str) -> Result<hmac::Algorithm> {
    match name {
        "sha1" => Ok(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        "sha256" => Ok(hmac::HMAC_SHA256),
        "sha384" => Ok(hmac::HMAC_SHA384),
        "sha512" => Ok(hmac::HMAC_SHA512),
        _ => Err(Error::runtime(
            "the algorithm must be sha1, sha256, sha384 or sha512",
        )),
    }
}

fn encoded(lua: &Lua, bytes: &[u8], encoding: Option<&str>) -> Result<LuaString> {
    match encoding.unwrap_or("hex") {
        "hex" => lua.create_string(hex::encode(bytes)),
        "base64" => lua.create_string(STANDARD.encode(bytes)),
        "raw" => lua.create_string(bytes),
        _ => Err(Error::runtime("the encoding must be hex, base64 or raw")),
    }
}

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let hash = lua.create_function(
        |lua, (name, data, encoding): (String, LuaString, Option<String>)| {
            let digest = digest::digest(algorithm(&name)?.digest_algorithm(), &data.as_bytes());
            encoded(lua, digest.as_ref(), encoding.as_deref())
        },
    )?;
    let sign = lua.create_function(
        |lua, (name, key, data, encoding): (String, LuaString, LuaString, Option<String>)| {
            let key = hmac::Key::new(algorithm(&name)?, &key.as_bytes());
            encoded(
                lua,
                hmac::sign(&key, &data.as_bytes()).as_ref(),
                encoding.as_deref(),
            )
        },
    )?;
    let equal = lua.create_function(|_, (one, other): (LuaString, LuaString)| {
        Ok(constant_time::verify_slices_are_equal(&one.as_bytes(), &other.as_bytes()).is_ok())
    })?;
    let decode = lua.create_function(|lua, text: String| {
        let text = text
            .trim_end_matches('=')
            .replace('-', "+")
            .replace('_', "/");
        STANDARD_NO_PAD
            .decode(text)
            .ok()
            .map(|it| lua.create_string(it))
            .transpose()
    })?;
    lua.create_table_from([
        ("hash", hash),
        ("hmac", sign),
        ("equal", equal),
        ("base64Decode", decode),
    ])
}
