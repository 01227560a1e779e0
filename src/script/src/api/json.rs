//! The global `json`. A text that is decoded and encoded again keeps its empty lists, its nulls and
//! its 64-bit integers.

use std::fmt;
use std::io::Write as _;

use mlua::{Error, Lua, LuaString, Result, Table, Value};
use raftgate_model::spec::SCRIPT_BODY_BYTES_MAX;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

const DEPTH_MAX: usize = 128;
/// The largest integer below which a Luau number has no gaps.
const EXACT_MAX: u64 = 1 << 53;

/// The metatables that tell tables apart.
struct Marks {
    list: Table,
    /// The mark of a table whose only element is the digits of an integer.
    integer: Table,
}

fn marked(lua: &Lua, table: Table, mark: fn(&Marks) -> &Table) -> Result<Value> {
    table.set_metatable(
        lua.app_data_ref::<Marks>()
            .map(|marks| mark(&marks).clone()),
    )?;
    Ok(Value::Table(table))
}

pub(super) fn install(lua: &Lua) -> Result<Table> {
    let digits = lua.create_function(|_, table: Table| table.raw_get::<Value>(1))?;
    lua.set_app_data(Marks {
        list: lua.create_table()?,
        integer: lua.create_table_from([("__tostring", digits)])?,
    });
    let library = lua.create_table_from([
        (
            "decode",
            lua.create_function(|lua, text: LuaString| decode(lua, &text.as_bytes()))?,
        ),
        (
            "encode",
            lua.create_function(|lua, value| lua.create_string(encode(lua, &value)?))?,
        ),
        (
            "list",
            lua.create_function(|lua, table: Table| marked(lua, table, |it| &it.list))?,
        ),
    ])?;
    library.raw_set("null", Value::NULL)?;
    Ok(library)
}

pub(super) fn decode(lua: &Lua, text: &[u8]) -> Result<Value> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    let value = Builder(lua).deserialize(&mut reader);
    let value = value.and_then(|value| reader.end().map(|()| value));
    value.map_err(|error| Error::runtime(format!("cannot decode JSON: {error}")))
}

pub(super) fn from_value(lua: &Lua, value: &serde_json::Value) -> Result<Value> {
    Builder(lua).deserialize(value).map_err(Error::runtime)
}

/// Builds Lua values directly, so that the limit on memory applies.
#[derive(Clone, Copy)]
struct Builder<'a>(&'a Lua);

type Built<E> = std::result::Result<Value, E>;

impl Builder<'_> {
    fn integer<E: de::Error>(self, number: i128) -> Built<E> {
        if number.unsigned_abs() <= EXACT_MAX.into() {
            return Ok(Value::Number(number as f64));
        }
        let table = self.0.create_sequence_from([number.to_string()]);
        table
            .and_then(|it| marked(self.0, it, |it| &it.integer))
            .map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Built<D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Built<E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, value: bool) -> Built<E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Built<E> {
        self.integer(number.into())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Built<E> {
        self.integer(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Built<E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Built<E> {
        self.0
            .create_string(text)
            .map(Value::String)
            .map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Built<A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some(element) = elements.next_element_seed(self)? {
            table.raw_push(element).map_err(de::Error::custom)?;
        }
        marked(self.0, table, |it| &it.list).map_err(de::Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Built<A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some((name, value)) = members.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}

pub(super) fn encode(lua: &Lua, value: &Value) -> Result<Vec<u8>> {
    let marks = lua
        .app_data_ref::<Marks>()
        .ok_or_else(|| Error::runtime("json is missing"))?;
    let mut text = Vec::new();
    write(&marks, value, 0, &mut text)?;
    Ok(text)
}

fn unencodable(reason: impl fmt::Display) -> Error {
    Error::runtime(format!("cannot encode JSON: {reason}"))
}

fn write(marks: &Marks, value: &Value, depth: usize, text: &mut Vec<u8>) -> Result<()> {
    if depth > DEPTH_MAX || text.len() > SCRIPT_BODY_BYTES_MAX {
        return Err(unencodable(
            "the value contains itself, or is larger than 8 MiB",
        ));
    }
    let written = match value {
        _ if value.is_nil() || value.is_null() => write!(text, "null"),
        Value::Boolean(value) => write!(text, "{value}"),
        Value::Integer(number) => write!(text, "{number}"),
        Value::Number(number) if number.fract() == 0.0 && number.abs() <= EXACT_MAX as f64 => {
            write!(text, "{number}")
        }
        Value::Number(number) if number.is_finite() => write!(text, "{number:?}"),
        Value::String(string) => {
            let string = string
                .to_str()
                .map_err(|_| unencodable("a string is not UTF-8"))?;
            return serde_json::to_writer(text, &*string).map_err(unencodable);
        }
        Value::Table(table) => return write_table(marks, table, depth + 1, text),
        Value::Number(_) => return Err(unencodable("a number is not finite")),
        other => return Err(unencodable(format_args!("it has no {}", other.type_name()))),
    };
    written.map_err(unencodable)
}

fn write_table(marks: &Marks, table: &Table, depth: usize, text: &mut Vec<u8>) -> Result<()> {
    let mark = table.metatable();
    if mark.as_ref() == Some(&marks.integer) {
        let number: i128 = table.raw_get::<String>(1)?.parse().map_err(unencodable)?;
        return write!(text, "{number}").map_err(unencodable);
    }
    let length = table.raw_len();
    let mut members = Vec::new();
    table.for_each(|key: Value, value: Value| {
        match key {
            Value::String(name) if length == 0 => members.push((name, value)),
            _ if key
                .as_usize()
                .is_some_and(|index| (1..=length).contains(&index)) => {}
            _ => {
                return Err(unencodable(
                    "a table must be a list, or have only strings as keys",
                ));
            }
        }
        Ok(())
    })?;
    let is_list = length > 0 || (members.is_empty() && mark.as_ref() == Some(&marks.list));
    text.push(if is_list { b'[' } else { b'{' });
    for index in 1..=length {
        text.extend((index > 1).then_some(b','));
        write(marks, &table.raw_get(index)?, depth, text)?;
    }
    // Tables have no order, and the same value should always give the same text.
    members.sort_by(|one, other| one.0.cmp(&other.0));
    for (index, (name, value)) in members.into_iter().enumerate() {
        text.extend((index > 0).then_some(b','));
        write(marks, &Value::String(name), depth, text)?;
        text.push(b':');
        write(marks, &value, depth, text)?;
    }
    text.push(if is_list { b']' } else { b'}' });
    Ok(())
}
