//! Runs a SQL query as an application in the streams library's benchmark. The query uses the same topics and is run in
//! the same way as the benchmark's own applications, so that the results can be compared.

use crate::node::message_error;
use sql_planner::{Catalog, StatementOutcome};
use streams::{App, StreamsOptions};
use thalweg_sql_server::Error;

pub(crate) async fn run(bootstrap: &str, operation: &str, application: &str) -> Result<(), Error> {
    let query = match operation {
        "map" => {
            "CREATE STREAM out WITH (KAFKA_TOPIC = 'bench-out') AS SELECT k, UCASE(v) AS v FROM events"
        }
        "count" => {
            "CREATE TABLE out WITH (KAFKA_TOPIC = 'bench-out') AS SELECT k, COUNT(*) AS n FROM events GROUP BY k"
        }
        "windowed" => {
            "CREATE TABLE out WITH (KAFKA_TOPIC = 'bench-out') AS SELECT k, COUNT(*) AS n FROM events \
             WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k"
        }
        other => {
            return Err(message_error(format!(
                "unknown operation {other}; expected map, count or windowed"
            )));
        }
    };
    let mut catalog = Catalog::new(|| 0);
    catalog.execute(
        "CREATE STREAM events (k STRING KEY, v STRING) WITH (KAFKA_TOPIC = 'bench-in', VALUE_FORMAT = 'KAFKA')",
    )?;
    let StatementOutcome::StartPersistentQuery(query) = catalog.execute(query)? else {
        return Err(message_error("the statement is not a persistent query"));
    };
    App::new(
        application,
        |builder| query.define_topology(builder),
        StreamsOptions::with_bootstrap(bootstrap),
    )?
    .run()
    .await?;
    Ok(())
}
