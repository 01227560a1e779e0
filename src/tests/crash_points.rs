//! Tests that the list of crash points matches the sources of all crates.

use std::collections::BTreeSet;
use std::path::Path;

use raftgate_observe::CRASH_POINTS;

fn collect(directory: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && !path.ends_with("crash_points.rs")
        {
            let text = std::fs::read_to_string(&path).unwrap();
            let calls = text.split("crash_point(\"").skip(1);
            found.extend(
                calls.filter_map(|rest| rest.split_once('"').map(|(name, _)| name.to_owned())),
            );
        }
    }
}

#[test]
fn every_crash_point_appears_exactly_once_in_the_source() {
    let mut found = Vec::new();
    collect(&raftgate_testing::in_repository("src"), &mut found);
    let names: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    assert_eq!(names, BTreeSet::from(CRASH_POINTS));
    assert_eq!(found.len(), names.len(), "{found:?}");
}
