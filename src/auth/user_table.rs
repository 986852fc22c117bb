//! The stored users. `metadata` persists and replicates them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_base::env::{read_lock, write_lock};
use serde::{Deserialize, Serialize};

use super::change::Change;
use super::user::User;

/// The stored form of the table.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedUsers {
    imported: BTreeSet<String>,
    users: Vec<User>,
}

impl SavedUsers {
    pub fn is_empty(&self) -> bool {
        self.imported.is_empty() && self.users.is_empty()
    }
}

/// All users at one moment.
#[derive(Debug, Default, Clone)]
pub struct Users {
    /// Each user with the size of its stored form.
    by_name: BTreeMap<Arc<str>, (Arc<User>, usize)>,
    /// Names that were imported from the configuration. Each is imported once, so that a deletion is permanent.
    imported: BTreeSet<String>,
}

impl Users {
    fn new(saved: SavedUsers) -> Self {
        let mut users = Self { by_name: BTreeMap::new(), imported: saved.imported };
        saved.users.into_iter().for_each(|user| users.insert(user));
        users
    }

    pub fn saved(&self) -> SavedUsers {
        SavedUsers {
            imported: self.imported.clone(),
            users: self.iter().map(|user| User::clone(user)).collect(),
        }
    }

    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.by_name.get(name).map(|(user, _)| user)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values().map(|(user, _)| user)
    }

    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Returns the size of the stored form of all users.
    pub fn bytes(&self) -> usize {
        self.by_name.values().map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn is_imported(&self, name: &str) -> bool {
        self.imported.contains(name)
    }

    fn insert(&mut self, user: User) {
        let bytes = user.bytes();
        self.by_name.insert(user.name.as_str().into(), (Arc::new(user), bytes));
    }

    fn apply(&mut self, change: &Change) {
        let name = change.name();
        if matches!(change, Change::Import(_) | Change::SkipImport(_))
            && !self.imported.insert(name.to_owned())
        {
            return;
        }
        match change.applied_to(self.get(name).map(Arc::as_ref)) {
            Some(user) => self.insert(user),
            None => drop(self.by_name.remove(name)),
        }
    }
}

/// The current users. Clones share the table.
#[derive(Debug, Clone, Default)]
pub struct UserTable(Arc<RwLock<Arc<Users>>>);

impl UserTable {
    /// Returns the current users, which later changes do not affect. Takes constant time.
    pub fn view(&self) -> Arc<Users> {
        Arc::clone(&self.read())
    }

    /// For `metadata` alone.
    pub fn apply(&self, change: &Change) {
        Arc::make_mut(&mut self.write()).apply(change);
        super::changes::announce();
    }

    /// For `metadata` alone.
    pub fn replace(&self, saved: SavedUsers) {
        let users = Arc::new(Users::new(saved));
        *self.write() = users;
        super::changes::announce();
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Arc<Users>> {
        read_lock(&self.0)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Arc<Users>> {
        write_lock(&self.0)
    }
}
