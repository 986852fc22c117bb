//! The users of ACL 2.0 and their policies.

use quorate_auth::{Change, SavedUsers, UserChange, UserTable};

use super::MetadataCommand;
use super::dirty::Dirty;

#[derive(Debug, Default)]
pub(super) struct StoredUsers {
    table: UserTable,
    dirty: Dirty,
}

impl From<Change> for MetadataCommand {
    fn from(change: Change) -> Self {
        Self::ChangeUser(Box::new(UserChange(change)))
    }
}

impl StoredUsers {
    pub(super) fn new(saved: SavedUsers) -> Self {
        let users = Self::default();
        users.table.replace(saved);
        users
    }

    pub(super) fn table(&self) -> &UserTable {
        &self.table
    }

    pub(super) fn apply(&self, change: &UserChange) {
        self.table.apply(&change.0);
        self.dirty.mark();
    }

    pub(super) fn replace(&self, saved: SavedUsers) {
        // A group that has never had users gets no file.
        if !(saved.is_empty() && self.table.view().saved().is_empty()) {
            self.table.replace(saved);
            self.dirty.mark();
        }
    }

    pub(super) fn dirty(&self) -> &Dirty {
        &self.dirty
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Disk;

    use super::*;
    use crate::Metadata;
    use crate::tests::{create, user};

    #[test]
    fn every_acknowledged_change_survives_a_crash_with_and_without_a_journal() {
        for (fillers, is_journaled) in [(0, false), (400, true)] {
            let folder = tempfile::tempdir().unwrap();
            let open = || Metadata::open(folder.path(), Disk::real()).unwrap();
            let metadata = open();
            (0..fillers).for_each(|number| metadata.apply(&create(&format!("filler-{number}")), 7));
            metadata.save_settings().unwrap();
            for command in [
                Change::Import(user("root", "first")).into(),
                create("alice"),
                Change::Delete("root".into()).into(),
                Change::Put(user("alice", "second")).into(),
            ] {
                metadata.apply(&command, 7);
                metadata.save_changes(&[(command, 7)]).unwrap();
                assert_eq!(open().users().view().saved(), metadata.users().view().saved());
            }
            assert_eq!(folder.path().join("users.json.journal").exists(), is_journaled);
            assert_eq!(open().users().view().get("alice").unwrap().password.expose(), "second");
        }
    }

    #[test]
    fn the_debug_form_of_a_command_has_no_password() {
        let text = format!("{:?}", create("alice"));
        assert!(text.contains("alice") && !text.contains("hunter2"), "{text}");
    }
}
