//! Checks that every field that teams can write has a rule for scopes.
//!
//! `harmless.txt` lists the fields that need no check, so that a review sees each addition. Before
//! you add one with `RECORD=1`, ask what it lets a team do to a shared service, policy or host.

use std::{env, fs};

use itertools::Itertools as _;

use crate::Kind;
use crate::schema::{Reach, Type};

/// Adds a line with the harmless fields of `ty`, and of each object in it.
fn list(path: &str, ty: &Type, lines: &mut Vec<String>) {
    let harmless = ty.fields().filter(|it| it.reach == Some(Reach::Harmless));
    let names = harmless.map(|field| field.name).join(" ");
    if !names.is_empty() {
        lines.push(format!("{path}: {names}\n"));
    }
    for field in ty.fields() {
        let path = format!("{path}.{}", field.name);
        let is_reference = matches!(field.ty.element(), Type::Reference(_));
        assert_eq!(field.reach.is_none(), is_reference, "{path}");
        if !matches!(field.reach, Some(Reach::Cluster(_))) {
            list(&path, &field.ty, lines);
        }
    }
}

#[test]
fn every_field_of_teams_declares_its_reach() {
    let mut lines = Vec::new();
    for kind in Kind::ALL.iter().filter(|it| it.info().is_delegable) {
        list(kind.as_str(), kind.info().spec(), &mut lines);
    }
    let path = raftgate_testing::in_repository("src/model/src/kinds/tests/harmless.txt");
    if env::var_os("RECORD").is_some() {
        fs::write(&path, lines.concat()).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), lines.concat());
}
