//! Finds the certificates that no member can decrypt, which must be ordered again.

use raftgate_identity::secrets::rotation::lacking_in_status;
use raftgate_model::acme::{Issued, Schedule};
use raftgate_model::{Status, Stored as _, Timestamp};

use super::work::Changes;

/// Returns the changes that make them due. `is_lost` accepts the IDs of a certificate and of a key.
pub(super) fn make_due(
    status: &Status,
    own_keys: &[String],
    is_lost: impl Fn(&str, &str) -> bool,
    now: Timestamp,
) -> Changes {
    let change = |id: &str| {
        let mut schedule = Schedule::read(status, id).filter(|schedule| schedule.renew_at > now)?;
        schedule.renew_at = now;
        let copies = Issued::read(status, id)?.private_key;
        copies
            .iter()
            .all(|copy| is_lost(id, &copy.key_id))
            .then(|| schedule.put(id))
    };
    let unreadable = status
        .under(Issued::PREFIX)
        .filter(|(_, document)| lacking_in_status(document, own_keys).is_some());
    unreadable.filter_map(|(id, _)| change(id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_identity::secrets::Keyring;
    use raftgate_model::{Command, CommandBody, State, StatusChanges};
    use raftgate_table::acme::secret_location;

    #[test]
    fn a_certificate_is_due_once_the_keys_of_all_its_copies_are_lost() {
        let copies = [1, 2].map(|key| {
            Keyring::of_bytes(&[key])
                .seal(secret_location("a"), "key", None)
                .unwrap()
        });
        let issued = Issued {
            server: String::new(),
            hosts: Vec::new(),
            chain: String::new(),
            private_key: copies.to_vec(),
            issued_at: Timestamp(0),
        };
        let due_at = |time| {
            Schedule {
                renew_at: Timestamp(time),
                ..Schedule::default()
            }
            .put("a")
        };
        let documents = vec![issued.put("a"), due_at(60)];
        let mut state = State::default();
        state.apply(&Command {
            proposed_at: Timestamp(0),
            actor: String::new(),
            body: CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents,
            }),
        });
        let status = state.status();
        assert_eq!(
            make_due(status, &[], |_, _| true, Timestamp(1)),
            [due_at(1)]
        );
        assert_eq!(
            make_due(status, &[], |_, key| key == copies[0].key_id, Timestamp(1)),
            []
        );
        assert_eq!(make_due(status, &[], |_, _| true, Timestamp(61)), []);
    }
}
