//! Requires a drawn run to show that each feature of its setup was in use.

use serde_json::Value;

use crate::model::features::{Access, Features, History};

/// Returns the features for which the `counts` of a run have no evidence.
pub(crate) fn not_covered(features: Features, counts: &Value) -> Vec<String> {
    let Features { history, large, three_groups, secure, access, archive, tier, lite } = features;
    let has_old_store = matches!(history, History::Converted | History::Restored);
    let evidence = [
        (history != History::None, "/history-events", "no event of the history took effect"),
        (has_old_store, "/old-messages", "no message of the group's first store was read"),
        (large, "/installation/groups", "no consumer group of the installation was compared"),
        (three_groups, "/second-log/acknowledged", "the second group acknowledged no send"),
        (three_groups, "/third-log/acknowledged", "the third group acknowledged no send"),
        (secure, "/unsigned-rejected", "no replica rejected an unsigned request"),
        (access == Access::Gateway, "/gateway-routes", "the gateway routed no group through itself"),
        (access == Access::Floating, "/takeovers", "no floating address moved"),
        (archive, "/recovery/restored-indexes", "no store was restored from the archive"),
        (tier, "/tier/deliveries/log", "no message was read from the tier"),
        (lite, "/grpc-lite/consumed", "no message of a lite topic was delivered"),
    ];
    let is_shown = |pointer: &str| match counts.pointer(pointer) {
        Some(Value::Array(items)) => !items.is_empty(),
        count => count.and_then(Value::as_u64).is_some_and(|count| count > 0),
    };
    let missing = evidence.into_iter().filter(|(is_drawn, pointer, _)| *is_drawn && !is_shown(pointer));
    missing.map(|(.., text)| format!("setup: {text}")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counts(count: usize) -> Value {
        json!({
            "history-events": count, "old-messages": count, "installation": {"groups": count},
            "second-log": {"acknowledged": count}, "third-log": {"acknowledged": count},
            "unsigned-rejected": count, "gateway-routes": count, "takeovers": count,
            "recovery": {"restored-indexes": vec![0; count]}, "tier": {"deliveries": {"log": count}},
            "grpc-lite": {"consumed": count},
        })
    }

    #[test]
    fn each_feature_needs_evidence_of_its_own() {
        let plain = Features::all().next().unwrap().values();
        for features in Features::all() {
            let enabled = features.values().iter().filter(|value| !plain.contains(value)).count();
            for counts in [json!({}), counts(0)] {
                let missing = not_covered(features, &counts).len();
                assert!(missing >= enabled && (missing == 0) == (enabled == 0), "{features:?}");
            }
            assert_eq!(not_covered(features, &counts(1)), [""; 0]);
        }
    }
}
