use std::net::IpAddr;

use quorate_base::env::Disk;
use quorate_config::{BrokerConfig, Sources, load};
use tempfile::TempDir;

use super::address::Addresses;
use super::document::Document;
use crate::Action::{Create, Get, Pub, Sub};
use crate::Resource::{Cluster, Group, Topic};
use crate::{AccessControl, Action, Resource};

const DEFAULT_FILE: &str = "conf/plain_acl.yml";
const RULES: &str = "\
globalWhiteRemoteAddresses:
  - 10.10.103.*
accounts:
  - accessKey: orders-app
    secretKey: 012345678
    whiteRemoteAddress: 192.0.2.100-110
    admin: false
    defaultTopicPerm: SUB
    topicPerms:
      - orders=PUB|SUB
      - payroll=DENY
    groupPerms:
      - billing=SUB
  - accessKey: operator
    secretKey: 'operator secret'
    whiteRemoteAddress:
    admin: true
dataVersion:
  - counter: 1
";

struct Home(TempDir);

impl Home {
    fn with(text: &str) -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        home.write(DEFAULT_FILE, text);
        home
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        Disk::real().make_folder(path.parent().unwrap()).unwrap();
        Disk::real().replace(&path, text.as_bytes()).unwrap();
    }

    fn remove(&self, name: &str) {
        Disk::real().remove(&self.0.path().join(name)).unwrap();
    }

    fn open(&self, settings: &[&str]) -> Result<AccessControl, String> {
        let home = format!("rocketmqHome={}", self.0.path().display());
        let overrides = settings.iter().map(|line| (*line).to_owned()).chain([home]).collect();
        let config =
            load::<BrokerConfig>(&Sources { overrides, ..Sources::default() }, &Disk::real()).unwrap();
        AccessControl::open(&config, &Disk::real())
    }
}

const V1: &[&str] = &["aclEnable=true"];
const APP: (&str, &str) = ("orders-app", "012345678");
const OPERATOR: (&str, &str) = ("operator", "operator secret");

fn check_from(
    access: &AccessControl,
    source: &str,
    (key, secret): (&str, &str),
    (action, resource): (Action, Resource<'_>),
) -> Result<(), String> {
    let source: IpAddr = source.parse().unwrap();
    let principal = access.authenticate(Some(key), source, |known| known.expose() == secret);
    let decision = principal.and_then(|principal| access.authorize(&principal, source, resource, &[action]));
    decision.map_err(|denied| denied.to_string())
}

fn may_send(access: &AccessControl, credentials: (&str, &str), topic: &str) -> bool {
    check_from(access, "192.0.2.7", credentials, (Pub, Topic(topic))).is_ok()
}

/// Polls until a change is applied, and returns its errors.
fn reload(access: &AccessControl) -> Vec<String> {
    let files = access.acl_files().unwrap();
    [files.poll(), files.poll()].concat()
}

#[test]
fn requests_are_evaluated_in_the_order_of_apache() {
    let home = Home::with(RULES);
    let access = home.open(V1).unwrap();
    let (client, payroll) = ("192.0.2.7", (Pub, Topic("payroll")));
    for (source, credentials, request, expected) in [
        ("10.10.103.9", ("", ""), payroll, ""),
        (client, ("", ""), payroll, "No accessKey is configured"),
        ("192.0.2.105", ("stranger", ""), payroll, "No acl config for stranger"),
        ("192.0.2.105", (APP.0, "wrong"), payroll, ""),
        (
            client,
            (APP.0, "12345678"),
            (Pub, Topic("orders")),
            "Check signature failed for accessKey=orders-app",
        ),
        (client, APP, (Pub, Topic("RMQ_SYS_TRACE_TOPIC")), ""),
        (client, APP, (Create, Topic("orders")), "Need admin permission"),
        (client, APP, (Get, Cluster("c")), ""),
        (client, OPERATOR, (Create, Topic("orders")), ""),
        (client, OPERATOR, payroll, ""),
        (client, APP, (Pub, Topic("orders")), ""),
        (client, APP, (Sub, Topic("payroll")), "No default permission for topic:payroll"),
        (client, APP, (Sub, Topic("other")), ""),
        (client, APP, (Pub, Topic("other")), "No default permission for topic:other"),
        (client, APP, (Sub, Resource::of_topic("%RETRY%billing")), ""),
        (client, APP, (Sub, Group("other")), "No default permission for group:other"),
    ] {
        let remark = check_from(&access, source, credentials, request).err().unwrap_or_default();
        assert!(
            remark.starts_with(expected) && remark.is_empty() == expected.is_empty(),
            "{request:?}: {remark}"
        );
    }
}

#[test]
fn address_patterns_match_as_in_apache() {
    for (pattern, inside, outside) in [
        ("192.0.2.7", "192.0.2.7", "192.0.2.70"),
        ("192.0.2.7, 192.0.2.9", "192.0.2.9", "192.0.2.8"),
        ("192.0.2.{1,20}", "192.0.2.20", "192.0.2.2"),
        ("192.0.2.*", "192.0.2.255", "192.0.20.1"),
        ("192.0.2.10-20", "192.0.2.20", "192.0.2.21"),
        ("192.0.1-3.*", "192.0.3.9", "192.0.4.9"),
        ("192.*.2.5", "192.7.7.7", "193.0.2.5"),
        ("192.0.*", "192.0.9.9", "192.1.0.0"),
        ("2001:db8::{1,a}", "2001:db8::a", "2001:db8::2"),
        ("2001:db8::1-ff:*", "2001:db8::ff:9", "2001:db8::100:9"),
        ("2001:db8:*", "2001:db8:1::1", "2001:db9::1"),
    ] {
        let addresses = Addresses::parse(pattern).unwrap_or_else(|| panic!("{pattern}"));
        let contains = [inside, outside].map(|address| addresses.contains(address.parse().unwrap()));
        assert_eq!(contains, [true, false], "{pattern}");
    }
    for address in ["192.0.2.7", "2001:db8::1"] {
        let contains = |pattern| Addresses::parse(pattern).unwrap().contains(address.parse().unwrap());
        assert_eq!(["*", "*.*.*.*", " "].map(contains), [true, true, false]);
    }
    for pattern in
        ["host", "*.0.2.7", "192.0.2.0/24", "192.0.2.9-1", "192.0.2.1-300", "192.0.2.1*", "192.0.{1,2}.3"]
    {
        assert_eq!(Addresses::parse(pattern), None, "{pattern}");
    }
}

#[test]
fn an_error_names_its_line_and_never_a_secret() {
    let account = "accounts:\n  - accessKey: orders-app\n";
    for (rest, line, expected) in [
        ("    secretKey: @hunter2\n", 3, "invalid YAML"),
        ("    secretKey: hunter\n", 3, "secretKey needs at least 7"),
        ("    secretKey: [hunter2]\n", 3, "expected a single value"),
        ("    hunter2: x\n", 2, "the account has no secretKey"),
        ("    secretKey: hunter2\n    admin: hunter2\n", 4, "expected true or false"),
        ("    secretKey: hunter2\n    topicPerms:\n      - hunter2\n", 5, "expected name=PERMISSION"),
        ("    secretKey: hunter2\n    whiteRemoteAddress: hunter2\n", 4, "expected an address pattern"),
        ("    secretKey: hunter2\n    accessKey: other-app\n", 4, "duplicate key accessKey"),
        ("    secretKey: hunter2\n\0", 4, "NUL"),
    ] {
        let problem = Document::parse(format!("{account}{rest}").as_bytes()).unwrap_err();
        assert!(problem.line == line && problem.reason.contains(expected), "{rest}: {problem}");
        assert!(!problem.reason.contains("hunter") && !problem.reason.contains('@'), "{problem}");
    }
}

#[test]
fn merge_keys_and_repeated_keys_have_the_precedence_of_yaml() {
    let text = b"# \xd6\xd0\xce\xc4 in GBK\na: &a {secretKey: first-secret, admin: true}\nb: &b {<<: *a, secretKey: other-secret}\n\
        accounts:\n- {AccessKey: merged-app, admin: false, <<: [*b, *a]}\n\
        - {accessKey: second-app, secretKey: old-secret, secretKey: new-secret, Admin: true}\n";
    let document = Document::parse(text).unwrap();
    let accounts: Vec<_> =
        document.accounts.values().map(|it| (it.secret_key.expose(), it.is_admin)).collect();
    assert_eq!(accounts, [("other-secret", false), ("new-secret", false)]);
    let warnings: Vec<_> = document.warnings.iter().map(ToString::to_string).collect();
    let expected = [
        "6: duplicate key secretKey replaces the earlier value",
        "6: a key in the wrong case is ignored; write admin",
    ];
    assert_eq!(warnings, expected);
    let problem =
        Document::parse(b"accounts:\n- {accessKey: orders-app, secretKey: caf\xe9-secret}").unwrap_err();
    assert!(problem.reason.contains("not valid UTF-8"), "{problem}");
}

#[test]
fn likely_mistakes_are_warnings_and_grant_nothing() {
    let text =
        RULES.replace("orders=PUB|SUB", "orders=pub\n      - o*=PUB").replace("groupPerms", "groupPerm");
    let mut lines: Vec<_> =
        Document::parse(text.as_bytes()).unwrap().warnings.iter().map(|it| it.line).collect();
    lines.sort_unstable();
    assert_eq!(lines, [10, 11, 13]);
    assert!(!may_send(&Home::with(&text).open(V1).unwrap(), APP, "orders"));
}

#[test]
fn aliases_are_resolved_within_bounds() {
    let text =
        RULES.replace("topicPerms:", "topicPerms: &shared").replace("admin: true", "topicPerms: *shared");
    assert!(may_send(&Home::with(&text).open(V1).unwrap(), OPERATOR, "orders"));
    let level =
        |at: usize| format!("k{}: &a{} [{}]\n", at + 1, at + 1, vec![format!("*a{at}"); 10].join(","));
    let exponential = "k0: &a0 x\n".to_owned() + &(0..12).map(level).collect::<String>();
    for text in [exponential, "- ".repeat(10_000)] {
        assert!(
            Document::parse(text.as_bytes()).unwrap_err().reason.contains("too large or too deeply nested")
        );
    }
}

#[test]
fn the_first_account_of_a_name_wins_and_white_lists_add_up() {
    let home = Home::with(RULES);
    let other = RULES.replace("012345678", "another secret").replace("10.10.103.*", "10.10.104.*");
    home.write("conf/acl/team/a.yaml", &other);
    home.write("conf/acl/.a.yml", "[");
    let access = home.open(V1).unwrap();
    assert!(may_send(&access, (APP.0, "another secret"), "orders") && !may_send(&access, APP, "orders"));
    for source in ["10.10.103.1", "10.10.104.1"] {
        assert_eq!(check_from(&access, source, ("", ""), (Pub, Topic("T"))), Ok(()));
    }
    home.remove("conf/acl/team/a.yaml");
    assert!(reload(&access).is_empty() && may_send(&access, APP, "orders"));
}

#[test]
fn a_broken_file_keeps_its_last_good_rules_while_other_files_are_reloaded() {
    let home = Home::with(RULES);
    let access = home.open(V1).unwrap();
    home.write(DEFAULT_FILE, &RULES.replace("admin: false", "admin: maybe"));
    home.write(
        "conf/acl/new.yml",
        "accounts:\n- {accessKey: newcomer, secretKey: 12345678, defaultTopicPerm: PUB}",
    );
    let errors = reload(&access);
    assert!(
        matches!(&errors[..], [error] if error.ends_with("plain_acl.yml:7: expected true or false")),
        "{errors:?}"
    );
    assert!(may_send(&access, APP, "orders") && may_send(&access, ("newcomer", "12345678"), "T"));
    assert!(reload(&access).is_empty(), "an error is reported once");
    assert_eq!(home.open(V1).unwrap_err(), errors[0], "and prevents a start");

    home.write(DEFAULT_FILE, &RULES.replace("orders=PUB|SUB", "orders=SUB"));
    assert!(reload(&access).is_empty() && !may_send(&access, APP, "orders"));
}

#[test]
fn a_file_that_is_being_rewritten_or_is_missing_revokes_nothing() {
    let home = Home::with(RULES);
    let access = home.open(V1).unwrap();
    home.write(DEFAULT_FILE, "");
    assert!(access.acl_files().unwrap().poll().is_empty() && may_send(&access, APP, "orders"));
    home.remove(DEFAULT_FILE);
    assert!(reload(&access)[0].starts_with("there is no ACL file") && may_send(&access, APP, "orders"));
    assert!(home.open(V1).unwrap_err().contains("there is no ACL file"));
}

#[test]
fn accounts_are_migrated_to_users() {
    let home = Home::with(&RULES.replace("payroll=DENY", "payroll=DENY\n      - o*=PUB"));
    let settings =
        ["authenticationEnabled=true", "authorizationEnabled=true", "migrateAuthFromV1Enabled=true"];
    let access = home.open(&settings).unwrap();
    assert_eq!(access.pending_imports().len(), 2);
    assert!(may_send(&access, OPERATOR, "payroll") && may_send(&access, APP, "orders"));
    assert!(!may_send(&access, APP, "other"));
    let may_read = |topic| check_from(&access, "192.0.2.7", APP, (Sub, Topic(topic))).is_ok();
    assert!(may_read("other") && !may_read("payroll"));
    assert!(
        check_from(&access, "10.10.103.9", ("", ""), (Pub, Topic("T"))).is_err(),
        "white lists are dropped"
    );
}
