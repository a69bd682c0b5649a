//! Fuzz targets for the streaming and Postgres SQL dialects, and for the Postgres protocol after authentication.

use crate::heap::with_heap_limit;
use pgwire::{
    Catalog, Column, Connection, Datum, FixedMemoryLimit, FrontendRequest, Handshake,
    HandshakeStep, PgType, Query, Relation, Settings,
};
use sql_planner::StatementOutcome;
use std::sync::LazyLock;

/// The memory allowance for a statement's syntax tree and plan, per input byte.
const MEMORY_PER_INPUT_BYTE: usize = 16 << 10;
/// The most memory that one query on PostgreSQL's system catalogs can use within its limits.
const POSTGRES_QUERY: usize = 4 << 30;
/// The stack size of a service thread in production. The SQL nesting limits are chosen to fit this stack.
const STACK_BYTES: usize = 8 << 20;

/// Fuzzes a script in the streaming SQL dialect. Also checks that the `CREATE` statement generated for each source in
/// the script can be parsed again, because the catalog is restored from those statements.
pub fn fuzz_sql(data: &[u8]) {
    let Ok(script) = std::str::from_utf8(data) else {
        return;
    };
    let mut catalog = sql_planner::Catalog::new(|| 0);
    with_heap_limit(data.len(), MEMORY_PER_INPUT_BYTE * data.len(), || {
        for (_, statement) in sql_planner::split_statements(script) {
            match catalog.execute(statement) {
                Ok(StatementOutcome::StartPersistentQuery(query)) => {
                    drop(query.describe_state_layout())
                }
                Ok(_) => {}
                Err(error) => drop(error.with_statement_text(statement).to_string()),
            }
        }
        for declaration in catalog.sources().map(|source| source.to_create_statement()) {
            let restored = sql_planner::Catalog::new(|| 0).restore(&declaration);
            assert!(restored.is_ok(), "{declaration}: {:?}", restored.err());
        }
    });
}

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let columns = [
        ("id", PgType::INT8),
        ("city", PgType::TEXT),
        ("at", PgType::TIMESTAMPTZ),
    ];
    let columns = columns.map(|(name, kind)| (name.to_owned(), kind)).into();
    Catalog::new(
        vec![Relation {
            name: "rides".to_owned(),
            columns,
            keys: 1,
            view: None,
        }],
        "thalweg",
        "15",
    )
});

/// The default of `statement_memory_limit`.
const MEMORY_LIMIT: FixedMemoryLimit = FixedMemoryLimit(256 << 20);

fn ready_connection() -> Connection {
    let progress =
        Handshake::new((1, 2), None, false).receive(&[0, 0, 0, 8, 0, 3, 0, 0], &mut Vec::new());
    let Ok(HandshakeStep::Ready(connection)) = progress else {
        panic!("the handshake should not require authentication")
    };
    *connection
}

/// Fuzzes a query on the system catalogs. It is compiled and run, and its rows are serialized as text and as binary.
pub fn fuzz_postgres_sql(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let run = || {
        drop(Query::infer_parameter_types(
            text,
            &[PgType(0), PgType::INT4],
            &CATALOG,
            &MEMORY_LIMIT,
        ));
        let Ok(query) = Query::new(text, &CATALOG, &MEMORY_LIMIT) else {
            return;
        };
        let Ok(rows) = query.run(&CATALOG, &mut Settings::default(), &MEMORY_LIMIT) else {
            return;
        };
        let columns: Vec<Column> = query
            .columns()
            .into_iter()
            .map(|(name, ty)| Column { name, ty })
            .collect();
        for format in [pgwire::CopyFormat::Text, pgwire::CopyFormat::Binary] {
            let mut connection = ready_connection();
            rows.iter()
                .for_each(|row| connection.send_copy_row(row, &columns, format));
        }
    };
    LazyLock::force(&CATALOG);
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        thread
            .spawn_scoped(scope, || with_heap_limit(data.len(), POSTGRES_QUERY, run))
            .expect("the thread should start");
    });
}

/// Fuzzes the messages of an authenticated Postgres client. Every statement returns the same two rows.
pub fn fuzz_postgres_session(data: &[u8]) {
    let (mut connection, columns) = (
        ready_connection(),
        [Column {
            name: "n".to_owned(),
            ty: PgType::INT4,
        }],
    );
    with_heap_limit(data.len(), 64 << 20, || {
        connection.receive(data);
        while let Ok(Some(demand)) = connection.next_request() {
            match &demand {
                FrontendRequest::DescribeParameters(_, kinds) => {
                    drop(connection.describe_parameters(kinds))
                }
                FrontendRequest::Describe(_) => connection.send_row_description(&columns),
                FrontendRequest::SimpleQuery(_) | FrontendRequest::Execute(_) => {
                    (1..=2).for_each(|number| {
                        _ = connection.buffer_row(&[Datum::Int(number)], &columns)
                    });
                    connection.send_command_complete("SELECT 2");
                }
            }
            connection.output_buffer().clear();
        }
    });
}
