//! The messages that a script creates: its own response, and its calls to services.

use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::{Object, copied, count};
use crate::job::{Call, Job, Step};
use crate::message::{self, Start, header_name, header_value, is_framing};

/// The number of calls of one script for one exchange.
const CALLS_MAX: usize = 8;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(super) fn install(private: &Object<'_>) -> Result<()> {
    private.add("respond", respond)?;
    private.add("call", call)?;
    private.add("callResponse", call_response)
}

/// Converts a table whose values are strings or lists of strings. It skips the pseudo-headers and the
/// framing.
fn headers(lua: &Lua, job: &mut Job, table: &Table) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    table.for_each(|name: LuaString, values: Value| {
        if name.as_bytes().starts_with(b":") {
            return Ok(());
        }
        let name = header_name(&name.as_bytes()).map_err(Error::runtime)?;
        let mut add = |value: LuaString| {
            count(job, name.as_str().len() + value.as_bytes().len())?;
            if !is_framing(&name) {
                headers.append(
                    &name,
                    header_value(&name, &value.as_bytes()).map_err(Error::runtime)?,
                );
            }
            Ok(())
        };
        match values {
            Value::Table(list) => list.sequence_values().try_for_each(|value| add(value?)),
            value => add(lua.unpack(value)?),
        }
    })?;
    Ok(headers)
}

fn pseudo<T>(
    table: &Table,
    name: &str,
    parse: fn(&[u8]) -> std::result::Result<T, String>,
) -> Result<T> {
    let text: Option<LuaString> = table.raw_get(name)?;
    let text = text.ok_or_else(|| Error::runtime(format!("the headers lack [\"{name}\"]")))?;
    parse(&text.as_bytes()).map_err(Error::runtime)
}

fn respond(lua: &Lua, job: &mut Job, (table, body): (Table, Option<LuaString>)) -> Result<()> {
    if matches!(job.message.start, Start::Response(_)) {
        return Err(Error::runtime(
            "respond() works only in envoy_on_request; replace :status and the body instead",
        ));
    }
    let status = pseudo(&table, ":status", message::status)?;
    let body =
        body.filter(|_| !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED));
    let mut response = Response::new(body.as_ref().map(copied).transpose()?.unwrap_or_default());
    *response.status_mut() = status;
    *response.headers_mut() = headers(lua, job, &table)?;
    job.pending = Some(Step::Responds(Box::new(response)));
    Ok(())
}

fn call(
    lua: &Lua,
    job: &mut Job,
    (service, table, body, options): (String, Table, Option<LuaString>, Table),
) -> Result<()> {
    let listed = job
        .script
        .services
        .iter()
        .find(|name| name.as_str() == service)
        .or(job.script.service_names.get(&service))
        .cloned();
    let service = listed.ok_or_else(|| {
        Error::runtime(format!(
            "the service {service:.64?} is not in the script's `services`"
        ))
    })?;
    if options.raw_get::<bool>("asynchronous")? {
        return Err(Error::runtime("asynchronous calls are not supported"));
    }
    job.calls += 1;
    if job.calls > CALLS_MAX {
        return Err(Error::runtime(format!(
            "a script can make at most {CALLS_MAX} calls for a request"
        )));
    }
    let millis = options
        .raw_get::<Option<u64>>("timeout_ms")?
        .filter(|it| *it > 0);
    let mut request = Request::new(body.as_ref().map(copied).transpose()?.unwrap_or_default());
    *request.method_mut() = pseudo(&table, ":method", message::method)?;
    *request.uri_mut() = Uri::from(pseudo(&table, ":path", message::target)?);
    *request.headers_mut() = headers(lua, job, &table)?;
    let authority: Option<LuaString> = table.raw_get(":authority")?;
    let host = match &authority {
        Some(text) => header_value(&HOST, &text.as_bytes()),
        None => header_value(&HOST, service.as_str().as_bytes()),
    };
    request
        .headers_mut()
        .entry(HOST)
        .or_insert(host.map_err(Error::runtime)?);
    let timeout = millis
        .map_or(TIMEOUT_DEFAULT, Duration::from_millis)
        .min(TIMEOUT_MAX);
    job.pending.get_or_insert(Step::Calls(Box::new(Call {
        service,
        request,
        timeout,
    })));
    Ok(())
}

/// Returns the headers and the body of a call's response. Of a repeated header, the script gets the
/// last value, or a list if `lists_repeated` is set.
fn call_response(
    lua: &Lua,
    job: &mut Job,
    lists_repeated: bool,
) -> Result<(Table, Option<LuaString>)> {
    let response: Response<Bytes> = job
        .call_response
        .take()
        .ok_or_else(|| Error::runtime("the call has no response"))?;
    let table = lua.create_table_from([(":status", response.status().as_str())])?;
    for name in response.headers().keys() {
        let values = response.headers().get_all(name).iter();
        let mut values = values
            .map(|it| lua.create_string(it))
            .collect::<Result<Vec<_>>>()?;
        match values.len() {
            2.. if lists_repeated => table.raw_set(name.as_str(), values)?,
            _ => table.raw_set(name.as_str(), values.pop())?,
        }
    }
    let body = Some(response.body()).filter(|it| !it.is_empty());
    Ok((table, body.map(|it| lua.create_string(it)).transpose()?))
}
