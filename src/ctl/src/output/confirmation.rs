//! The one rule by which `--wait` succeeds or fails.

use anyhow::ensure;
use itertools::Itertools as _;
use raftgate_api::MemberLive;
use raftgate_model::NodeId;

use super::print::{or_dash, out};

/// Fails unless every member has confirmed a stored change, except for the `skipped` ones. `subject` names the
/// change. An ephemeral node is no exception, because it may still have clients.
pub(crate) fn check_live(
    members: &[MemberLive],
    skipped: &[NodeId],
    subject: &str,
) -> anyhow::Result<()> {
    ensure!(
        !members.is_empty(),
        "{subject} is stored, but no node has confirmed it"
    );
    let missing = members
        .iter()
        .filter(|member| !member.live && !skipped.contains(&member.id));
    ensure!(
        missing.clone().next().is_none(),
        "{subject} is stored, but these nodes have not confirmed it, and apply it only when they catch up:\n  {}\n\
         if a node is stopped or gets no traffic, --without-node {} does not wait for it",
        missing.clone().map(describe).format("\n  "),
        missing.map(|member| member.id).format(",")
    );
    Ok(())
}

/// Works like [`check_live`], and then prints how many members serve the change.
pub(crate) fn print_live(
    members: &[MemberLive],
    skipped: &[NodeId],
    subject: &str,
) -> anyhow::Result<()> {
    check_live(members, skipped, subject)?;
    let (live, missing): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.live);
    out(format!(
        "live on {} of {} members",
        live.len(),
        members.len()
    ));
    missing.into_iter().map(describe).for_each(out);
    Ok(())
}

fn describe(member: &MemberLive) -> String {
    format!(
        "node {}: at revision {}, {}",
        member.id,
        or_dash(member.revision),
        or_dash(member.reason.as_ref())
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_missing_node_fails_the_wait_unless_it_is_skipped() {
        let members = json!([
            {"id": 1, "revision": 7, "live": true},
            {"id": 2, "revision": 5, "live": false, "reason": "not published in time", "silent": false},
            {"id": 4294967296_u64, "live": false, "reason": "no response", "silent": true},
        ]);
        let members: Vec<MemberLive> = serde_json::from_value(members).unwrap();
        let error = |skipped| {
            check_live(&members, skipped, "revision 7")
                .unwrap_err()
                .to_string()
        };
        let all = error(&[]);
        for part in [
            "revision 7 is stored",
            "node 2: at revision 5, not published",
            "--without-node 2,4294967296 ",
        ] {
            assert!(all.contains(part) && !all.contains("node 1"), "{all}");
        }
        assert!(error(&[2]).contains("--without-node 4294967296 "));
        assert!(check_live(&members, &[2, 4294967296], "revision 7").is_ok());
        assert!(check_live(&[], &[], "revision 7").is_err());
    }
}
