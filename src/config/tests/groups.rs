//! A shared file with one file per group.

use super::*;

const A: &str = "broker.conf.groups/a.conf";

struct Host(tempfile::TempDir);

impl Host {
    fn new(shared: &str) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        Disk::real().make_folder(&host.path("broker.conf.groups")).unwrap();
        host.write("broker.conf", shared);
        host.write(
            A,
            &format!("brokerName=a\nstorePathRootDir={}\ndeleteWhen=06\n", host.path("a").display()),
        );
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        Disk::real().replace(&self.path(name), text.as_bytes()).unwrap();
    }

    fn load(&self, name: &str) -> Result<Loaded<BrokerConfig>, Error> {
        load(
            &Sources { file: Some(self.path(name)), environment: environment(), ..Sources::default() },
            &Disk::real(),
        )
    }

    fn assert_rejects(&self, name: &str, reason: &str) {
        let error = self.load(name).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_group_inherits_the_shared_file_also_through_a_link() {
    let host = Host::new("brokerClusterName=east\ndeleteWhen=05\n");
    std::os::unix::fs::symlink(host.path(A), host.path("link.conf")).unwrap();
    for name in [A, "link.conf"] {
        let config = host.load(name).unwrap();
        assert_eq!(
            (config.broker_cluster_name.as_str(), config.set_value("deleteWhen")),
            ("east", Some("06"))
        );
        assert_eq!(config.warnings(), [""; 0]);
    }
}

#[test]
fn backups_and_the_files_of_editors_are_no_groups() {
    let host = Host::new("");
    for name in ["a.conf.bak", "a.conf~", ".#a.conf", "a.conf.rpmsave"] {
        host.write(&format!("broker.conf.groups/{name}"), "");
    }
    assert_eq!(group_files(&host.path("broker.conf"), &Disk::real()).unwrap(), [host.path(A)]);
}

#[test]
fn an_incomplete_layout_is_rejected() {
    let host = Host::new("\nbrokerName=old\n");
    host.assert_rejects(A, "broker.conf:2: brokerName describes one group");
    host.assert_rejects("broker.conf", A);
    host.write("broker.conf", "");
    host.write(A, "brokerName=a\n");
    host.assert_rejects(A, "must set storePathRootDir");
    Disk::real().remove(&host.path("broker.conf")).unwrap();
    host.assert_rejects(A, "cannot read");
}

#[test]
fn an_update_lasts_until_the_shared_file_changes() {
    let host = Host::new("namesrvAddr=127.0.0.1:1\n");
    let mut changed = host.load(A).unwrap().with_changes("namesrvAddr=127.0.0.1:2\ndeleteWhen=07").unwrap();
    assert_eq!(changed.config.persist(&changed.live, Ok(()), &Disk::real()).unwrap(), None);
    assert_eq!(host.load(A).unwrap().set_value("namesrvAddr"), Some("127.0.0.1:2"));
    host.write("broker.conf", "namesrvAddr=127.0.0.1:3\n");
    let config = host.load(A).unwrap();
    assert_eq!(
        (config.set_value("namesrvAddr"), config.set_value("deleteWhen")),
        (Some("127.0.0.1:3"), Some("07"))
    );
}
