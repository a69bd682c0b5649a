//! Formats feature levels as table rows and as JSON.

use client::FeatureLevel;
use serde_json::{Value, json};

pub(super) const FEATURE_HEADINGS: [&str; 3] = ["FEATURE", "FINALIZED", "SUPPORTED"];

pub(super) fn feature_row(feature: &FeatureLevel) -> Vec<String> {
    let supported = feature
        .supported
        .map(|(min, max)| format!("{min}-{max}"))
        .unwrap_or_default();
    vec![
        feature.name.clone(),
        feature
            .finalized
            .map(|level| level.to_string())
            .unwrap_or_default(),
        supported,
    ]
}

pub(super) fn feature_to_json(feature: &FeatureLevel) -> Value {
    json!({
        "name": feature.name, "finalized": feature.finalized,
        "supported": feature.supported.map(|(min, max)| json!([min, max])),
    })
}
