//! `GET /metrics`: the status of persistent queries in Prometheus text format.

use crate::query_runner::QueryState;
use crate::session::Session;
use http_server::{Body, Response};
use std::fmt::Display;
use streams_dsl::{SkipCounts, SkipReason};
use telemetry::PrometheusWriter;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The maximum number of series in a response, which is enough for 10,000 queries.
const SERIES_MAX: usize = 60_000;

/// The ID of a query, whether it has failed, and its skipped records.
type QueryMetrics<'a> = (&'a str, bool, SkipCounts);

/// Returns the metrics of the queries that the session's user may see.
pub(super) async fn metrics_response(session: &Session) -> Response {
    let queries = session.queries().await;
    let queries: Vec<QueryMetrics<'_>> = queries
        .iter()
        .map(|(query, state)| {
            (
                query.id.as_str(),
                matches!(state, QueryState::Failed(_)),
                session.skipped_records(query),
            )
        })
        .collect();
    Response {
        status: 200,
        content_type: Some(CONTENT_TYPE.to_owned()),
        body: Body::from(render(&queries)),
    }
}

fn render(queries: &[QueryMetrics<'_>]) -> String {
    let mut writer = PrometheusWriter::new(SERIES_MAX);
    for (id, has_failed, _) in queries {
        writer.write(
            "thalweg_sql_query_failed",
            [([id as &dyn Display], u8::from(*has_failed))],
        );
    }

    for (id, _, skipped) in queries {
        for reason in SkipReason::ALL {
            let name = reason.name();
            let labels: [&dyn Display; 2] = [id, &name];
            writer.write(
                "thalweg_sql_skipped_records_total",
                [(labels, skipped.get(reason))],
            );
        }
    }

    let (text, omitted) = writer.finish();
    if omitted > 0 {
        tracing::warn!(
            omitted,
            "omitted SQL metrics because there are more than {SERIES_MAX} series"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{SkipCounts, SkipReason, render};

    #[test]
    fn metrics_have_a_series_for_each_query_and_reason() {
        let mut skipped = SkipCounts::default();
        skipped.add(SkipReason::Late, 3);
        let text = render(&[("Q", true, skipped)]);
        assert!(
            text.contains("thalweg_sql_query_failed{query=\"Q\"} 1\n"),
            "{text}"
        );
        assert!(
            text.contains("thalweg_sql_skipped_records_total{query=\"Q\",reason=\"late\"} 3\n"),
            "{text}"
        );
    }
}
