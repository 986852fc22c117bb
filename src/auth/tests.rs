use std::net::IpAddr;

use quorate_base::env::Disk;
use quorate_config::{BrokerConfig, Loaded};
use quorate_protocol::remoting::body::{PolicyEntryInfo, PolicyInfo, UserInfo};

use super::Action::{Get, Pub, Sub, Update};
use super::Resource::{Cluster, Group, Topic};
use super::*;

const CLIENT: &str = "192.0.2.7";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn config() -> BrokerConfig {
    BrokerConfig {
        authentication_enabled: true,
        authorization_enabled: true,
        init_authentication_user: r#"{"username":"root","password":"initial"}"#.into(),
        inner_client_authentication_credentials: "{'accessKey':'cluster','secretKey':12345678}".into(),
        ..BrokerConfig::default()
    }
}

fn open(config: BrokerConfig) -> (AccessControl, UserTable) {
    let table = UserTable::default();
    (AccessControl::open(&Loaded::of(config), &Disk::real()).unwrap().with_users(table.clone()), table)
}

fn fields(name: &str, password: &str, status: &str) -> UserUpdate {
    let (username, password, user_status) = (Some(name.into()), Some(password.into()), Some(status.into()));
    UserUpdate::try_from(UserInfo { username, password, user_status, user_type: None }).unwrap()
}

fn create(name: &str, password: &str) -> Change {
    Change::Create(fields(name, password, "").into_user().unwrap())
}

/// Parses entries of the form `POLICY_TYPE DECISION RESOURCE ACTIONS [SOURCES]`.
fn acl(entries: &[&str]) -> Result<Acl, String> {
    let policy = |entry: &&str| {
        let words: Vec<_> = entry.split(' ').collect();
        let list =
            |at: usize| words.get(at).map_or(Vec::new(), |list| list.split(',').map(str::to_owned).collect());
        let (decision, resource) = (Some(words[1].into()), Some(words[2].into()));
        let entry = PolicyEntryInfo { actions: list(3), decision, resource, source_ips: list(4) };
        PolicyInfo { entries: vec![entry], policy_type: Some(words[0].into()) }
    };
    Acl::parse(&entries.iter().map(policy).collect::<Vec<_>>())
}

fn sign_in(access: &AccessControl, name: &str, password: &str) -> Result<Principal, String> {
    let principal = access.authenticate(Some(name), ip(CLIENT), |secret| secret.expose() == password);
    principal.map_err(|denied| denied.to_string())
}

fn decide(entries: &[&str], source: &str, resource: Resource<'_>, actions: &[Action]) -> Result<(), String> {
    let (access, table) = open(config());
    table.apply(&create("u", "p"));
    table.apply(&Change::MergeAcl { name: "u".into(), acl: acl(entries).unwrap() });
    let principal = sign_in(&access, "u", "p").unwrap();
    access.authorize(&principal, ip(source), resource, actions).map_err(|denied| denied.to_string())
}

#[test]
fn authentication_fails_with_the_remarks_of_apache() {
    let (access, table) = open(config());
    table.apply(&create("u", "p"));
    assert_eq!(sign_in(&access, "u", "p").unwrap().name(), Some("u"));
    assert_eq!(sign_in(&access, "", "p").unwrap_err(), "username cannot be null.");
    assert_eq!(sign_in(&access, "v\n", "p").unwrap_err(), "User:v\u{fffd} is not found.");
    assert_eq!(sign_in(&access, "u", "q").unwrap_err(), "check signature failed.");
    table.apply(&Change::Update(fields("u", "", "disable")));
    assert_eq!(sign_in(&access, "u", "p").unwrap_err(), "User:u is disabled.");
}

#[test]
fn a_denial_is_outdated_by_a_change_of_its_own_user() {
    let (access, table) = open(config());
    let authenticate =
        |password: &str| access.authenticate(Some("u"), ip(CLIENT), |it| it.expose() == password);
    let is_outdated_by = |denied: Denied, change: Change| {
        table.apply(&create("other", "p"));
        table.apply(&Change::Delete("other".into()));
        assert!(!access.is_outdated(&denied), "{denied}");
        table.apply(&change);
        access.is_outdated(&denied)
    };
    assert!(is_outdated_by(authenticate("p").unwrap_err(), create("u", "p")));
    assert!(is_outdated_by(authenticate("q").unwrap_err(), Change::Update(fields("u", "q", "disable"))));
    assert!(is_outdated_by(authenticate("q").unwrap_err(), Change::Update(fields("u", "", "enable"))));

    let earlier = authenticate("q").unwrap();
    let publish = || access.authorize(&earlier, ip(CLIENT), Topic("a"), &[Pub]).unwrap_err();
    let grant = Change::MergeAcl { name: "u".into(), acl: acl(&["Custom Allow Topic:a Pub"]).unwrap() };
    assert!(is_outdated_by(publish(), grant));
    // The change can also fall between authentication and authorization.
    assert!(access.is_outdated(&publish()));
    assert!(access.is_outdated(&access.authorize_super(&earlier).unwrap_err()));

    let anonymous = access.authenticate(None, ip(CLIENT), |_| true).unwrap_err();
    assert!(!is_outdated_by(anonymous, create("v", "p")));
}

#[test]
fn the_most_specific_entry_decides_and_deny_wins_only_ties() {
    let entries = [
        "Custom Allow * All",
        "Custom Deny Topic:* All",
        "Custom Allow Topic:o* Pub",
        "Custom Deny Topic:orders* Pub",
        "Custom Allow Topic:orders-eu Pub",
        "Custom Allow Topic:tie Pub,Sub",
        "Custom Deny Topic:tie Pub",
    ];
    for (resource, action, is_allowed) in [
        (Cluster("c"), Update, true),
        (Topic("x"), Pub, false),
        (Topic("offers"), Pub, true),
        (Topic("offers"), Sub, false),
        (Topic("orders-us"), Pub, false),
        (Topic("orders-eu"), Pub, true),
        (Topic("tie"), Pub, false),
        (Topic("tie"), Sub, true),
    ] {
        assert_eq!(decide(&entries, CLIENT, resource, &[action]).is_ok(), is_allowed, "{action} {resource}");
    }
}

#[test]
fn default_entries_apply_only_if_no_custom_entry_matches() {
    let entries = ["Default Allow Topic:a Pub,Sub", "Custom Deny * Pub"];
    assert_eq!(decide(&entries, CLIENT, Topic("a"), &[Sub, Get]), Ok(()));
    assert_eq!(
        decide(&entries, CLIENT, Topic("a"), &[Pub]).unwrap_err(),
        "User:u has no permission to access Topic:a from 192.0.2.7, the decision is deny."
    );
    assert_eq!(
        decide(&entries, CLIENT, Group("a"), &[Sub]).unwrap_err(),
        "User:u has no permission to access Group:a from 192.0.2.7, no matched policies."
    );
}

#[test]
fn an_entry_applies_only_to_its_source_addresses() {
    let entries = ["Custom Allow Topic:a Pub 192.0.2.0/25,2001:db8::1"];
    for (source, is_allowed) in
        [(CLIENT, true), ("::ffff:192.0.2.7", true), ("2001:db8::1", true), ("192.0.2.200", false)]
    {
        assert_eq!(decide(&entries, source, Topic("a"), &[Pub]).is_ok(), is_allowed, "{source}");
    }
}

#[test]
fn a_retry_topic_counts_as_its_group() {
    assert_eq!(["%RETRY%g", "%RETRY%g+t"].map(Resource::of_topic), [Group("g"); 2]);
    assert_eq!(Resource::of_topic("%DLQ%g"), Topic("%DLQ%g"));
}

#[test]
fn invalid_entries_are_rejected() {
    for (entry, expected) in [
        ("Custom Allow orders Pub", "invalid resource"),
        ("Custom Deny Topic:*-eu Pub", "invalid resource"),
        ("Custom Allow Queue:a Pub", "unknown resource type"),
        ("Custom Allow Topic:a", "The actions is empty."),
        ("Custom Allow Topic:a Any", "unknown action"),
        ("Custom Allow Topic:a Pub 192.0.2.*", "The source ip is invalid"),
        ("Custom Maybe Topic:a Pub", "unknown decision"),
        ("Other Allow Topic:a Pub", "unknown policy type"),
    ] {
        assert!(acl(&[entry]).unwrap_err().contains(expected), "{entry}");
    }
}

#[test]
fn a_merge_replaces_the_entries_of_the_same_policy_type_and_resource() {
    let old =
        acl(&["Custom Allow Topic:a Pub", "Custom Allow Topic:b Pub", "Default Deny Topic:a All"]).unwrap();
    let mut merged = old.merged(&acl(&["custom allow topic:a sub"]).unwrap());
    assert_eq!(
        Ok(&merged),
        acl(&["Custom Allow Topic:a Sub", "Custom Allow Topic:b Pub", "Default Deny Topic:a All"]).as_ref()
    );
    merged.remove(PolicyType::Custom, &Pattern::parse("Topic:a").unwrap());
    assert_eq!(Ok(merged), acl(&["Custom Allow Topic:b Pub", "Default Deny Topic:a All"]));
}

#[test]
fn the_inner_credentials_are_super_whatever_the_table_holds() {
    let (access, table) = open(config());
    assert!(sign_in(&access, "cluster", "12345678").unwrap().is_internal());
    table.apply(&create("cluster", "other"));
    table.apply(&Change::Update(fields("cluster", "", "disable")));
    assert!(sign_in(&access, "cluster", "12345678").unwrap().is_super());
    assert_eq!(sign_in(&access, "cluster", "other").unwrap_err(), "check signature failed.");
}

#[test]
fn the_initial_user_applies_until_it_is_imported_and_is_never_imported_again() {
    let (access, table) = open(config());
    assert!(sign_in(&access, "root", "initial").unwrap().is_super());
    let import = Change::Import(User::clone(&access.pending_imports()[0]));
    table.apply(&import);
    table.apply(&Change::Update(fields("root", "changed", "")));
    assert!(sign_in(&access, "root", "initial").is_err() && sign_in(&access, "root", "changed").is_ok());
    table.apply(&Change::Delete("root".into()));
    table.apply(&import);
    assert_eq!(sign_in(&access, "root", "initial").unwrap_err(), "User:root is not found.");
    assert!(access.pending_imports().is_empty());
}

#[test]
fn authorization_requires_a_user_unless_it_is_disabled() {
    for authorization_enabled in [true, false] {
        let (access, table) = open(BrokerConfig { authorization_enabled, ..config() });
        table.apply(&create("u", "p"));
        for principal in [Principal::Anonymous, sign_in(&access, "u", "p").unwrap()] {
            let decision = access.authorize(&principal, ip(CLIENT), Topic("a"), &[Pub]);
            assert_eq!(
                [decision.is_err(), access.authorize_super(&principal).is_err()],
                [authorization_enabled; 2]
            );
        }
    }
}

#[test]
fn malformed_credentials_are_reported_without_their_value() {
    for (value, expected) in [
        (r#"{"username":"root","password":"hunter2"#, "not a JSON object"),
        (r#"{"accessKey":"root","secretKey":"hunter2"}"#, "the name or the password is missing"),
        (r#"{"username":"cluster","password":"hunter2"}"#, "different passwords"),
    ] {
        let config = BrokerConfig { init_authentication_user: value.into(), ..config() };
        let error = AccessControl::open(&Loaded::of(config), &Disk::real()).unwrap_err();
        assert!(error.starts_with("initAuthenticationUser") && error.contains(expected), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn the_configured_gateway_user_may_only_read_the_cluster() {
    let with = |name: &str| BrokerConfig {
        init_gateway_user: format!(r#"{{"username":"{name}","password":"hunter2"}}"#),
        ..config()
    };
    let (access, _) = open(with("gateway"));
    let user =
        access.authenticate(Some("gateway"), ip(CLIENT), |secret| secret.expose() == "hunter2").unwrap();
    let may = |resource, action| access.authorize(&user, ip(CLIENT), resource, &[action]).is_ok();
    assert!(may(Cluster("DefaultCluster"), Get));
    assert!(!may(Cluster("DefaultCluster"), Update) && !may(Topic("T"), Pub) && !may(Topic("T"), Sub));
    assert!(access.authorize_super(&user).is_err() && access.pending_import("gateway").is_some());
    for name in ["root", "cluster"] {
        let error = AccessControl::open(&Loaded::of(with(name)), &Disk::real()).unwrap_err();
        assert!(error.starts_with("initGatewayUser") && !error.contains("hunter2"), "{error}");
    }
}
