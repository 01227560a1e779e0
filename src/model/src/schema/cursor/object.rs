//! Reads the fields of an object by name.

use std::time::Duration;

use super::{Cursor, Pointer, Step};
use crate::schema::document::{Document, Fields};
use crate::schema::report::Report;
use crate::schema::{Field, Shape};

/// An object whose field names were checked.
///
/// Methods that accept a field's name and return its value use the declared default if the field is
/// absent. Without a default, they report that the field is required.
#[derive(Debug)]
pub(crate) struct Object<'a> {
    pub(super) fields: &'a Fields<'a>,
    pub(super) shape: &'static Shape,
    pub(super) path: Pointer,
}

impl<'a> Object<'a> {
    pub(crate) fn path(&self) -> Pointer {
        self.path
    }

    fn declared(&self, name: &str) -> Option<&'static Field> {
        let field = self.shape.fields.iter().find(|field| field.name == name);
        #[cfg(any(test, strict))]
        assert!(field.is_some(), "{}/{name} is not declared", self.path);
        field
    }

    fn cursor(&self, field: &'static Field, value: &'a Document<'a>) -> Cursor<'a> {
        Cursor {
            value,
            ty: &field.ty,
            path: self.path.then(Step::Field(field.name)),
        }
    }

    /// Returns the field if it is present.
    pub(crate) fn get(&self, name: &'static str) -> Option<Cursor<'a>> {
        #[cfg(any(test, strict))]
        self.declared(name);
        let value = self.fields.get(name)?;
        Some(self.cursor(self.declared(name)?, value))
    }

    /// Returns the field or its default, or reports that the field is missing.
    pub(crate) fn require(&self, name: &'static str, report: &mut Report) -> Option<Cursor<'a>> {
        let cursor = self.declared(name).and_then(|field| {
            let value = self.fields.get(name).or(field.default.as_ref())?;
            Some(self.cursor(field, value))
        });
        if cursor.is_none() {
            report.error(self.path.then(Step::Field(name)), "is required");
        }
        cursor
    }

    /// Parses a field that has no default. Returns `Some(None)` if it is absent, and `None` if it
    /// is invalid.
    pub(crate) fn optional<T>(
        &self,
        name: &'static str,
        read: impl FnOnce(&Cursor<'a>) -> Option<T>,
    ) -> Option<Option<T>> {
        match self.get(name) {
            None => Some(None),
            Some(field) => read(&field).map(Some),
        }
    }

    /// Returns the elements of a list field, or an empty list if the field is absent.
    pub(crate) fn list(&self, name: &'static str, report: &mut Report) -> Vec<Cursor<'a>> {
        self.get(name)
            .and_then(|field| field.list(report))
            .unwrap_or_default()
    }

    /// Parses the elements of a list field, and omits the invalid ones.
    pub(crate) fn each<T, C: FromIterator<T>>(
        &self,
        name: &'static str,
        mut read: impl FnMut(&Cursor<'a>, &mut Report) -> Option<T>,
        report: &mut Report,
    ) -> C {
        let fields = self.list(name, report);
        fields
            .iter()
            .filter_map(|field| read(field, report))
            .collect()
    }

    pub(crate) fn boolean(&self, name: &'static str, report: &mut Report) -> Option<bool> {
        self.require(name, report)?.boolean(report)
    }

    pub(crate) fn integer(&self, name: &'static str, report: &mut Report) -> Option<u32> {
        self.require(name, report)?.integer(report)
    }

    pub(crate) fn duration(&self, name: &'static str, report: &mut Report) -> Option<Duration> {
        self.require(name, report)?.duration(report)
    }

    pub(crate) fn string(&self, name: &'static str, report: &mut Report) -> Option<&'a str> {
        self.require(name, report)?.string(report)
    }

    pub(crate) fn read<T, E: ToString>(
        &self,
        name: &'static str,
        read: impl FnOnce(&str) -> Result<T, E>,
        report: &mut Report,
    ) -> Option<T> {
        self.require(name, report)?.read(read, report)
    }

    pub(crate) fn choice<T: Copy>(
        &self,
        name: &'static str,
        served: &[(&str, T)],
        report: &mut Report,
    ) -> Option<T> {
        self.require(name, report)?.choice(served, report)
    }

    /// Reads the field `type`, and reports the fields that apply only to other types.
    pub(crate) fn tag<T: Copy>(&self, served: &[(&str, T)], report: &mut Report) -> Option<T> {
        let cursor = self.require("type", report)?;
        let value = cursor.choice(served, report)?;
        let name = cursor.string(report)?;
        for field in &self.shape.fields {
            if !field.only_for.is_empty()
                && !field.only_for.contains(&name)
                && let Some(stray) = self.get(field.name)
            {
                let owners = field.only_for.join(", ");
                stray.fail(
                    report,
                    format!("applies only to type {owners}, not to {name}"),
                );
            }
        }
        Some(value)
    }
}
