//! PUT_KV_CONFIG (100), GET_KV_CONFIG (101), DELETE_KV_CONFIG (102), GET_KVLIST_BY_NAMESPACE (219), SYNC_KV_CONFIG.

use quorate_base::model::kv::KvItems;
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::header::{
    GetKvConfigResponseHeader, GetKvListByNamespaceRequestHeader, KV_DIGEST, KvConfigRequestHeader,
    PutKvConfigRequestHeader,
};

use super::{Refusal, Result, success};
use crate::kv::KvStore;

pub(crate) async fn put(store: &KvStore, request: &Command, now_ms: i64) -> Result {
    let fields = &request.ext_fields;
    if fields.get("namespace").is_none() || fields.get("key").is_none() {
        return Err(Refusal::NoNamespaceOrKey);
    }
    let PutKvConfigRequestHeader { namespace, key, value } = request.header()?;
    store.change(|values| values.put(&namespace, &key, &value, now_ms)).await?;
    Ok(success())
}

pub(crate) fn get(store: &KvStore, request: &Command) -> Result {
    let KvConfigRequestHeader { namespace, key } = request.header()?;
    match store.read().get(&namespace, &key) {
        Some(value) => {
            Ok(success().with_header(&GetKvConfigResponseHeader { value: Some(value.to_owned()) }))
        }
        None => Err(Refusal::NoItem(namespace, key)),
    }
}

pub(crate) async fn delete(store: &KvStore, request: &Command, now_ms: i64) -> Result {
    let KvConfigRequestHeader { namespace, key } = request.header()?;
    store.change(|values| values.remove(&namespace, &key, now_ms)).await?;
    Ok(success())
}

pub(crate) async fn sync(store: &KvStore, request: &Command) -> Result {
    let offered: KvItems = request.json()?;
    if !offered.0.is_empty() {
        store.change(|values| values.merge(&offered)).await?;
    }
    let items = store.read().items();
    Ok(match request.ext_fields.get(KV_DIGEST) {
        Some(digest) if digest != items.digest().to_string() => success().with_json(&items),
        _ => success(),
    })
}

pub(crate) fn list(store: &KvStore, request: &Command) -> Result {
    let GetKvListByNamespaceRequestHeader { namespace } = request.header()?;
    match store.read().list(&namespace) {
        Some(table) => Ok(success().with_json(&table)),
        None => Err(Refusal::NoNamespace(namespace)),
    }
}
