//! Formats feature levels as table rows and as JSON.

use client::FeatureLevel;
use serde::Serialize;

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

#[derive(Serialize)]
pub(super) struct FeatureJson<'a> {
    name: &'a str,
    finalized: Option<i16>,
    /// The lowest and the highest level.
    supported: Option<(i16, i16)>,
}

pub(super) fn feature_json(feature: &FeatureLevel) -> FeatureJson<'_> {
    FeatureJson {
        name: &feature.name,
        finalized: feature.finalized,
        supported: feature.supported,
    }
}
