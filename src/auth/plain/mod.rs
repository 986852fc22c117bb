//! ACL 1.0: accounts and white lists in YAML files. Source: RocketMQ 4.9.8 `PlainPermissionManager`.

mod account;
mod address;
mod document;
mod files;
#[cfg(test)]
mod tests;
mod yaml;

pub(crate) use account::Account;
pub(crate) use files::AclFiles;
pub(super) use files::no_access_key;

/// Returns the accounts of any bytes as users, and panics if an error has no valid line. For fuzzing.
pub(super) fn check_any_file(bytes: &[u8]) -> Vec<super::User> {
    match document::Document::parse(bytes) {
        Ok(document) => document.accounts.values().map(|account| account.to_user()).collect(),
        Err(problem) => {
            let line_ends = bytes.iter().filter(|byte| matches!(byte, b'\n' | b'\r')).count();
            assert!((1..=line_ends + 2).contains(&problem.line), "{problem}");
            Vec::new()
        }
    }
}
