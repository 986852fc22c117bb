//! The credentials in the configuration. Errors never quote the value.

use quorate_base::model::limits;
use quorate_protocol::remoting::json;
use quorate_protocol::remoting::signature::{Credentials, Secret};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Fields {
    access_key: String,
    secret_key: String,
    alternate_secret_key: String,
    username: String,
    password: String,
}

/// Parses the value of `innerClientAuthenticationCredentials`, which may be blank.
pub fn inner_credentials(value: &str) -> Result<Option<Credentials>, String> {
    parse(value, |fields| (fields.access_key, fields.secret_key)).map_err(|reason| {
        format!(
            r#"innerClientAuthenticationCredentials: {reason}; expected {{"accessKey":"NAME","secretKey":"PASSWORD"}}"#
        )
    })
}

/// Returns the credentials that `innerClientAuthenticationCredentials` accepts. The first ones sign, and the second ones have the
/// `alternateSecretKey` of a rotation.
pub fn accepted_inner_credentials(value: &str) -> Result<Vec<Credentials>, String> {
    let Some(signing) = inner_credentials(value)? else { return Ok(Vec::new()) };
    let secret = json::from_str::<Fields>(value).unwrap_or_default().alternate_secret_key;
    if secret.trim().is_empty() {
        return Ok(vec![signing]);
    }
    limits::PASSWORD.check_len(&secret).map_err(|exceeded| {
        format!("innerClientAuthenticationCredentials: alternateSecretKey: {exceeded}")
    })?;
    let alternate = Credentials { access_key: signing.access_key.clone(), secret_key: Secret::new(secret) };
    Ok(vec![signing, alternate])
}

/// Parses the value of `initAuthenticationUser`, which may be blank.
pub fn initial_credentials(value: &str) -> Result<Option<Credentials>, String> {
    user("initAuthenticationUser", value)
}

/// Parses the value of `initGatewayUser`, which may be blank.
pub(super) fn gateway_credentials(value: &str) -> Result<Option<Credentials>, String> {
    user("initGatewayUser", value)
}

fn user(key: &str, value: &str) -> Result<Option<Credentials>, String> {
    parse(value, |fields| (fields.username, fields.password))
        .map_err(|reason| format!(r#"{key}: {reason}; expected {{"username":"NAME","password":"PASSWORD"}}"#))
}

fn parse(value: &str, select: fn(Fields) -> (String, String)) -> Result<Option<Credentials>, String> {
    if value.trim().is_empty() {
        return Ok(None);
    }
    let (name, password) = select(json::from_str(value).map_err(|_| "the value is not a JSON object")?);
    if name.trim().is_empty() || password.trim().is_empty() {
        return Err("the name or the password is missing".into());
    }
    if name.contains(char::is_control) {
        return Err("the name contains a control character".into());
    }
    let within_limits = limits::USER_NAME.check_len(&name).and(limits::PASSWORD.check_len(&password));
    within_limits.map_err(|exceeded| exceeded.to_string())?;
    Ok(Some(Credentials::new(name, password)))
}
