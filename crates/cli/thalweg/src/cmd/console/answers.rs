//! SQL for the console: statements that only read, each answered over the connections of the user who asks.

use crate::time::now_millis;
use console::{Answering, Asked, Sql};
use http_server::Sender;
use schema_registry::Cluster;
use serde_json::json;
use sql_planner::{Catalog, Outcome, Type, Value};
use sql_server::{Error, Patience, Registered, Session, Sink, kept_queries};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A browser shows no more.
const ROWS_MAX: usize = 10_000;
const PATIENCE: Patience = Patience { silence_max: Duration::from_secs(30), following: None };

pub(crate) struct Answers(pub(crate) Cluster);

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answers")
    }
}

impl Sql for Answers {
    fn answer(&self, asked: Asked, lines: Sender) -> Answering {
        let catalog = Catalog::new(now_millis).with_schemas(Arc::new(Registered::new(self.0.clone())));
        Box::pin(async move {
            let statement = asked.statement.clone();
            match answer(catalog, asked, lines).await {
                Err(Error::Refused(refused)) => Err(refused.in_text(&statement).to_string()),
                other => other.map_err(|error| error.to_string()),
            }
        })
    }
}

async fn answer(catalog: Catalog, asked: Asked, lines: Sender) -> Result<(), Error> {
    let mut session = Session::new(asked.client.clone(), catalog, PATIENCE);
    let said = |sentence: &str| Error::Said(sentence.to_owned());
    match session.execute(asked.statement.trim()).await? {
        Outcome::Answer(answer) => {
            if let Some(topic) = answer.topics().iter().find(|topic| asked.masks.hide_some_of(topic)) {
                return Err(Error::Said(format!("fields of {topic} are hidden here, so no statement reads it")));
            }
            let mut rows = Rows::new(&answer.columns, lines).await?;
            match session.answer(&answer, &mut rows).await {
                Err(_) if rows.count >= ROWS_MAX => rows.flush().await,
                answered => answered,
            }
        }
        Outcome::Row { columns, row } => {
            let mut rows = Rows::new(&columns, lines).await?;
            rows.push(&row)?;
            rows.flush().await
        }
        Outcome::Table { columns, rows, .. } => table(&lines, &columns, rows).await,
        Outcome::Topics => {
            let topics = client::Admin::new(asked.client).list_topics().await?;
            let row = |topic: &client::TopicMetadata| vec![topic.name.clone(), topic.partitions.len().to_string()];
            table(&lines, &["Topic", "Partitions"], topics.iter().map(row).collect()).await
        }
        Outcome::Queries => {
            let queries = kept_queries(&asked.client).await?.into_iter();
            let row = |query: sql_server::KeptQuery| {
                let state = if query.is_paused { "paused" } else { "at work" };
                vec![query.id, state.to_owned(), query.topic, query.application, query.statement]
            };
            table(&lines, &["Query", "State", "Writes", "Group", "Statement"], queries.map(row).collect()).await
        }
        Outcome::Done(text) if text.is_empty() => Err(said("there is nothing to answer")),
        Outcome::Done(text) => table(&lines, &["Answer"], vec![vec![text]]).await,
        Outcome::Declared(_)
        | Outcome::ExplainQuery(_)
        | Outcome::Steer { .. }
        | Outcome::Persistent(_)
        | Outcome::Insert(_)
        | Outcome::Expect(_)
        | Outcome::DeleteTopic(_)
        | Outcome::Print { .. } => {
            Err(said("the console answers SELECT, SHOW and DESCRIBE; `thalweg sql` runs all statements"))
        }
    }
}

async fn table(lines: &Sender, columns: &[&str], rows: Vec<Vec<String>>) -> Result<(), Error> {
    let rows = rows.iter().map(|row| format!("{}\n", json!({"row": row}))).collect::<String>();
    let text = format!("{}\n{rows}", json!({"columns": columns}));
    lines.send(text.into()).await.map_err(|_| Error::Gone)
}

/// Rows on their way, as texts.
struct Rows {
    types: Vec<Type>,
    out: String,
    count: usize,
    to: Sender,
}

impl Rows {
    async fn new(columns: &[(String, Type)], to: Sender) -> Result<Rows, Error> {
        let (names, types): (Vec<String>, Vec<Type>) = columns.iter().cloned().unzip();
        let mut rows = Rows { types, out: format!("{}\n", json!({"columns": names})), count: 0, to };
        rows.flush().await?;
        Ok(rows)
    }
}

impl Sink for Rows {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        if self.count >= ROWS_MAX {
            return Err(Error::Gone);
        }
        self.count += 1;
        let texts: Vec<String> =
            row.iter().zip(&self.types).map(|(value, of)| sql_planner::to_text(value, of)).collect();
        self.out.push_str(&format!("{}\n", json!({"row": texts})));
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        if self.out.is_empty() {
            return Ok(());
        }
        self.to.send(std::mem::take(&mut self.out).into()).await.map_err(|_| Error::Gone)
    }

    fn count(&self) -> usize {
        self.count
    }
}
