//! Masks secrets in everything that shows a setting.
//!
//! Secrets are recognized by words in the key or in a JSON value, so the rule also covers Apache RocketMQ keys that have no
//! effect here, misspelt keys and future ones.

/// Stands for a secret.
const MASK: &str = "******";

const SECRET_WORDS: [&str; 4] = ["password", "secret", "credential", "token"];
/// Keys whose values can contain credentials although their names do not say so.
const SECRET_KEYS: [&str; 4] =
    ["initAuthenticationUser", "initGatewayUser", "metricsGrpcExporterHeader", "socksProxyConfig"];

/// Returns a key's value as it may be shown.
pub fn masked<'a>(key: &str, value: &'a str) -> &'a str {
    let is_json_with_secret = value.contains('{') && has_secret_word(value);
    if !value.is_empty() && (is_secret(key) || is_json_with_secret) { MASK } else { value }
}

pub(super) fn is_secret(key: &str) -> bool {
    SECRET_KEYS.contains(&key) || has_secret_word(key)
}

fn has_secret_word(text: &str) -> bool {
    let lowercase = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| lowercase.contains(word))
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Disk;

    use super::super::{BrokerConfig, Error, Loaded, Sources, load};

    fn broker(lines: &[&str]) -> Result<Loaded<BrokerConfig>, Error> {
        let overrides = lines.iter().map(|line| (*line).to_owned()).collect();
        load(&Sources { overrides, ..Sources::default() }, &Disk::real())
    }

    #[test]
    fn no_dump_and_no_error_shows_a_secret() {
        let config = broker(&[
            "clusterSecret=hunter2-of-the-whole-cluster",
            r#"initAuthenticationUser={"username":"a","password":"hunter2"}"#,
            r#"initAuthenticationUsr={"username":"a","password":"hunter2"}"#,
            r#"innerClientAuthenticationCredentials={"accessKey":"b","secretKey":"hunter2"}"#,
            "metricsGrpcExporterHeader=Authorization:hunter2",
        ])
        .unwrap();
        let dump = config.to_properties();
        assert!(dump.contains("clusterSecret=******\n") && !dump.contains("hunter2"), "{dump}");
        assert!(broker(&[]).unwrap().to_properties().contains("clusterSecret=\n"));
        for line in [r#"listenPort={"password":"hunter2"}"#, "clusterSecret:hunter2"] {
            let error = broker(&[line]).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn an_update_changes_no_path_and_no_secret() {
        let config = broker(&[]).unwrap();
        for key in
            ["storePathRootDir", "storePathCommitLog", "readOnlyCommitLogStorePaths", "socksProxyConfig"]
        {
            assert!(matches!(config.with_changes(&format!("{key}=x")), Err(Error::BlackListed(_))), "{key}");
        }
    }
}
