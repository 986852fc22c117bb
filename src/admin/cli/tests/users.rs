//! The user and ACL commands.

use quorate_protocol::remoting::signature::{Secret, verify};
use serde_json::{Value, json};

use super::*;
use crate::program::{FAILED, USAGE};

const ALICE: &str = r#"{"username":"alice","password":"hidden","userType":"Normal","userStatus":"enable"}"#;
const USERS: &str = r#"[{"username":"alice","password":"hidden","userType":"Normal","userStatus":"enable"}]"#;
const ACL: &str = r#"{"subject":"User:alice","policies":[{"policyType":"Custom","entries":[{"resource":"Topic:a*","actions":["Pub","Sub"],"sourceIps":["192.0.2.0/24"],"decision":"Allow"}]}]}"#;

fn with(more: impl IntoIterator<Item = (RequestCode, Handler)>) -> Answers {
    cluster().into_iter().chain(more).collect()
}

fn body(request: &Command) -> Value {
    request.json().unwrap()
}

#[tokio::test]
async fn a_user_is_created_without_a_secret_on_the_command_line() {
    let folder = tempfile::tempdir().unwrap();
    let (password, credentials) = (folder.path().join("password"), folder.path().join("tools.yml"));
    Disk::real().replace(&password, b"of alice\r\n").unwrap();
    Disk::real().replace(&credentials, b"accessKey: admin\nsecretKey: 12345678\n").unwrap();
    let files = format!("--passwordFile {} --credentialsFile {}", password.display(), credentials.display());
    let line = format!("createUser -n ADDRESS -c DefaultCluster -u alice {files}");
    let ran = mqadmin(with([(RequestCode::AuthCreateUser, done())]), &line).await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "create user to ADDRESS success.\n"), "{}", ran.err);
    let request = ran.sent(RequestCode::AuthCreateUser);
    assert_eq!(body(request), json!({ "username": "alice", "password": "of alice" }));
    assert_eq!(request.ext_fields.get("AccessKey"), Some("admin"));
    assert!(ran.seen.iter().all(|request| verify(request, &Secret::new("12345678"))));
}

#[tokio::test]
async fn an_incomplete_change_is_not_sent() {
    for (line, code) in [
        ("createUser -b ADDRESS -u alice", USAGE),
        ("createUser -b ADDRESS -u alice -p ~", FAILED),
        ("updateUser -b ADDRESS -u alice", USAGE),
        ("updateUser -b ADDRESS -u alice -s disabled", USAGE),
        ("deleteAcl -b ADDRESS -s User:alice -r Topic:a,", USAGE),
    ] {
        let ran = mqadmin(cluster(), line).await;
        assert_eq!((ran.code, ran.seen.len()), (code, 0), "{line}");
    }
}

#[tokio::test]
async fn an_update_sends_only_the_given_fields() {
    let ran =
        mqadmin(with([(RequestCode::AuthUpdateUser, done())]), "updateUser -b ADDRESS -u alice -s disable")
            .await;
    assert_eq!(
        body(ran.sent(RequestCode::AuthUpdateUser)),
        json!({ "username": "alice", "userStatus": "disable" })
    );
}

#[tokio::test]
async fn passwords_are_printed_only_on_request() {
    let answers =
        || with([(RequestCode::AuthGetUser, text(ALICE)), (RequestCode::AuthListUser, text(USERS))]);
    check(
        &prints(answers(), "listUser -n ADDRESS -c DefaultCluster").await,
        "#UserName         #Password               #UserType               #UserStatus\n\
         alice             ******                  Normal                  enable\n\
         get user from ADDRESS success.",
    );
    for line in
        ["getUser -b ADDRESS -u alice", "getUser -b ADDRESS -u alice -o json", "listUser -b ADDRESS -o json"]
    {
        assert!(!prints(answers(), line).await.contains("hidden"), "{line}");
        assert!(prints(answers(), &format!("{line} --showPassword")).await.contains("hidden"), "{line}");
    }
    let ran = mqadmin(with([(RequestCode::AuthGetUser, done())]), "getUser -b ADDRESS -u bob").await;
    assert_eq!((ran.code, ran.err.as_str()), (FAILED, "mqadmin: user \"bob\" was not found\n"));
}

#[tokio::test]
async fn an_acl_has_one_entry_per_resource() {
    let line = "createAcl -b ADDRESS -s User:alice -r Topic:a*,Group:g -a Pub,Sub -i 192.0.2.0/24 -d Allow";
    let ran = mqadmin(with([(RequestCode::AuthCreateAcl, done())]), line).await;
    let entry = |resource| json!({ "resource": resource, "actions": ["Pub", "Sub"], "sourceIps": ["192.0.2.0/24"], "decision": "Allow" });
    let sent = body(ran.sent(RequestCode::AuthCreateAcl));
    assert_eq!(sent["policies"][0]["entries"], json!([entry("Topic:a*"), entry("Group:g")]));
    let line = "deleteAcl -b ADDRESS -s User:alice -r Topic:a*,Group:g";
    let ran = mqadmin(with([(RequestCode::AuthDeleteAcl, done())]), line).await;
    let resources: Vec<_> =
        ran.seen.iter().filter_map(|request| request.ext_fields.get("resource")).collect();
    assert_eq!(resources, ["Topic:a*", "Group:g"]);
    check(
        &prints(with([(RequestCode::AuthGetAcl, text(ACL))]), "getAcl -b ADDRESS -s User:alice").await,
        "#Subject          #PolicyType  #Resource               #Actions              #SourceIp                 #Decision\n\
         User:alice        Custom      Topic:a*                [Pub, Sub]            [192.0.2.0/24]            Allow",
    );
}

#[tokio::test]
async fn a_copy_creates_what_is_missing_and_updates_the_rest() {
    let missing = [
        (RequestCode::AuthListUser, text(USERS)),
        (RequestCode::AuthGetUser, done()),
        (RequestCode::AuthCreateUser, done()),
    ];
    let ran = mqadmin(with(missing), "copyUser -f ADDRESS -t ADDRESS").await;
    assert_eq!(ran.out, "copy user of alice from ADDRESS to ADDRESS success.\n");
    assert_eq!(body(ran.sent(RequestCode::AuthCreateUser)), serde_json::from_str::<Value>(ALICE).unwrap());
    let present = [(RequestCode::AuthGetAcl, text(ACL)), (RequestCode::AuthUpdateAcl, done())];
    let ran = mqadmin(with(present), "copyAcl -f ADDRESS -t ADDRESS -s User:alice").await;
    assert_eq!(body(ran.sent(RequestCode::AuthUpdateAcl)), serde_json::from_str::<Value>(ACL).unwrap());
}

#[tokio::test]
async fn a_masked_password_is_not_copied() {
    let masked = text(r#"{"username":"alice","password":"******"}"#);
    let ran =
        mqadmin(with([(RequestCode::AuthGetUser, masked)]), "copyUser -f ADDRESS -t ADDRESS -u alice").await;
    assert!(ran.code == FAILED && ran.err.contains("Super user"), "{}", ran.err);
    assert!(ran.seen.iter().all(|request| request.request_code() == Some(RequestCode::AuthGetUser)));
}

#[tokio::test]
async fn an_empty_list_prints_nothing() {
    for (command, code) in [("listUser", RequestCode::AuthListUser), ("listAcl", RequestCode::AuthListAcl)] {
        let line = format!("{command} -n ADDRESS -c DefaultCluster");
        assert_eq!(prints(with([(code, done())]), &line).await, "");
    }
}

#[tokio::test]
async fn the_commands_of_acl_1_name_its_file() {
    let ran = mqadmin(cluster(), "updateAclConfig -n ADDRESS").await;
    assert!(ran.code == USAGE && ran.err.contains("plain_acl.yml"), "{}", ran.err);
}
