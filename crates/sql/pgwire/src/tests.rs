use crate::portals::StatementTemplate;
use crate::{
    Catalog, Column, Connection, Datum, FrontendRequest, Handshake, HandshakeStep, PgType, Query,
    Relation, Settings,
};
use crate::{FixedMemoryLimit, PgError, QueryLimits};
use auth::{
    BearerToken, CredentialStore, Credentials, Mechanism, SaslClient, ScramCredential, ScramHash,
    Secret,
};
use std::num::NonZeroU32;

fn encode_message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const STARTUP_MESSAGE: &[u8] = b"\0\0\0\x12\0\x03\0\0user\0ann\0\0";

fn new_connection() -> Connection {
    let mut output = Vec::new();
    let progress = Handshake::new((1, 0), None, false)
        .receive(&[&SSL_REQUEST, STARTUP_MESSAGE].concat(), &mut output);
    let Ok(HandshakeStep::Ready(mut connection)) = progress else {
        panic!("the handshake should complete without a login")
    };
    assert_eq!(output, b"N");
    assert!(
        connection.output_buffer().starts_with(b"R")
            && connection.output_buffer().ends_with(b"Z\0\0\0\x05I")
    );
    connection.output_buffer().clear();
    *connection
}

#[test]
fn later_minor_version_and_protocol_options_are_negotiated() {
    let cases: [(u8, &[u8], &[u8]); 2] = [
        (2, b"", b"\0\x03\0\0\0\0\0\0"),
        (0, b"_pq_.x\0on\0", b"\0\x03\0\0\0\0\0\x01_pq_.x\0"),
    ];

    for (minor, option, expected) in cases {
        let body = [&[0, 3, 0, minor][..], option, b"user\0ann\0\0"].concat();
        let startup = &encode_message(0, &body)[1..];
        let mut output = Vec::new();

        let progress = Handshake::new((1, 0), None, false).receive(startup, &mut output);

        let Ok(HandshakeStep::Ready(connection)) = progress else {
            panic!("the handshake should complete")
        };
        assert_eq!(output, encode_message(b'v', expected));
        assert_eq!(connection.startup_parameters().len(), 1);
    }
}

#[test]
fn oversized_statement_fails_and_the_session_continues() {
    let oversized = |kind: u8| encode_message(kind, &vec![b' '; 2 << 20]);
    let simple = oversized(b'Q');
    let extended = [oversized(b'P'), oversized(b'B'), encode_message(b'S', b"")].concat();

    for messages in [simple, extended] {
        let mut connection = new_connection();
        let mut requests = Vec::new();

        let input = [messages, encode_message(b'Q', b"SELECT 1\0")].concat();
        for piece in input.chunks(100_000) {
            connection.receive(piece);
            requests.extend(connection.next_request().unwrap());
        }

        let output = String::from_utf8_lossy(connection.output_buffer()).into_owned();
        assert_eq!(output.matches("C54000").count(), 1, "{output}");
        assert_eq!(output.matches("Z\0\0\0\x05I").count(), 1, "{output}");
        assert_eq!(
            requests,
            [FrontendRequest::SimpleQuery("SELECT 1".to_owned())]
        );
    }
}

#[test]
fn simple_query_returns_rows() {
    let mut connection = new_connection();
    connection.receive(&encode_message(b'Q', b"SELECT 1\0"));
    assert_eq!(
        connection.next_request(),
        Ok(Some(FrontendRequest::SimpleQuery("SELECT 1".to_owned())))
    );
    connection.send_row_description(&[Column {
        name: "n".to_owned(),
        ty: PgType::INT4,
    }]);
    connection.buffer_row(
        &[Datum::Int(1)],
        &[Column {
            name: "n".to_owned(),
            ty: PgType::INT4,
        }],
    );
    connection.send_command_complete("SELECT 1");
    connection.send_ready_for_query();
    let expected = [
        encode_message(b'D', b"\0\x01\0\0\0\x011"),
        encode_message(b'C', b"SELECT 1\0"),
        encode_message(b'Z', b"I"),
    ]
    .concat();
    assert!(connection.output_buffer().ends_with(&expected));
}

#[test]
fn extended_query_binds_parameters_and_returns_rows_in_pages() {
    let mut connection = new_connection();
    connection.receive(&encode_message(b'P', b"s\0SELECT $1, '$1'\0\0\0"));
    connection.receive(&encode_message(
        b'B',
        b"p\0s\0\0\0\0\x01\0\0\0\x03a'b\0\x01\0\x01",
    ));
    connection.receive(&encode_message(b'E', b"p\0\0\0\0\x01"));
    assert_eq!(
        connection.next_request(),
        Ok(Some(FrontendRequest::Execute(
            "SELECT 'a''b', '$1'".to_owned()
        )))
    );
    connection.output_buffer().clear();
    for number in 1..=2 {
        connection.buffer_row(
            &[Datum::Int(number)],
            &[Column {
                name: "n".to_owned(),
                ty: PgType::INT4,
            }],
        );
    }
    connection.send_command_complete("SELECT 2");
    let first = encode_message(b'D', &[0, 1, 0, 0, 0, 4, 0, 0, 0, 1]);
    assert_eq!(
        *connection.output_buffer(),
        [first, encode_message(b's', b"")].concat()
    );
    connection.output_buffer().clear();
    assert!(connection.buffered_row_bytes() > 0);
    connection.receive(&encode_message(b'E', b"p\0\0\0\0\0"));
    assert_eq!(connection.next_request(), Ok(None));
    assert_eq!(connection.buffered_row_bytes(), 0);
    assert!(
        connection
            .output_buffer()
            .ends_with(&encode_message(b'C', b"SELECT 2\0"))
    );
}

#[test]
fn messages_after_an_error_are_skipped_until_sync() {
    let mut connection = new_connection();
    connection.receive(&encode_message(b'E', b"none\0\0\0\0\0"));
    connection.receive(&encode_message(b'P', b"\0SELECT 1\0\0\0"));
    connection.receive(&encode_message(b'S', b""));
    assert_eq!(connection.next_request(), Ok(None));
    let kinds = connection.output_buffer().clone();
    assert!(
        kinds.starts_with(b"E")
            && kinds.ends_with(&encode_message(b'Z', b"I"))
            && !kinds.contains(&b'1')
    );
}

/// One user, `ann`, with the password `secret`.
struct SingleUserCredentials;

impl CredentialStore for SingleUserCredentials {
    fn is_password(&self, _: &str, _: &Secret) -> bool {
        false
    }
    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        let iterations = NonZeroU32::new(4096).expect("4096 should be nonzero");
        (user == "ann")
            .then(|| ScramCredential::from_password(hash, "secret", b"salt".to_vec(), iterations))
    }
    fn delegation_token(&self, _: ScramHash, _: &str) -> Option<(String, ScramCredential, i64)> {
        None
    }
    fn validate_bearer_token(&self, _: &str) -> Result<BearerToken, auth::AuthError> {
        Err("no tokens".into())
    }
    fn new_nonce(&self) -> String {
        "server".to_owned()
    }
    fn fake_salt_secret(&self) -> &[u8] {
        b"node"
    }
}

fn receive_expecting_pending<'a>(
    handshake: Handshake<'a>,
    bytes: &[u8],
) -> (Handshake<'a>, Vec<u8>) {
    let mut output = Vec::new();
    let Ok(HandshakeStep::Pending(next)) = handshake.receive(bytes, &mut output) else {
        panic!("the handshake should still be pending")
    };
    (next, output)
}

fn log_in(password: &str) -> HandshakeStep<'static> {
    let credentials = Credentials::Password {
        user: "ann".into(),
        password: Secret::new(password),
        is_token: false,
    };
    let mut client = SaslClient::new(Mechanism::Scram(ScramHash::Sha256), &credentials, "client")
        .expect("the SASL client should be created");
    let (handshake, offer) = receive_expecting_pending(
        Handshake::new((1, 0), Some(&SingleUserCredentials), false),
        STARTUP_MESSAGE,
    );
    assert_eq!(offer, encode_message(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0"));
    let first = client.first_message();
    let first = [
        &b"SCRAM-SHA-256\0"[..],
        &(first.len() as u32).to_be_bytes(),
        &first,
    ]
    .concat();
    let (handshake, challenge) =
        receive_expecting_pending(handshake, &encode_message(b'p', &first));
    let client_final = client
        .respond(&challenge[9..])
        .expect("the challenge should be valid")
        .expect("the client should send a proof");
    handshake
        .receive(&encode_message(b'p', &client_final), &mut Vec::new())
        .expect("the message should be valid")
}

#[test]
fn only_the_right_password_creates_a_connection() {
    assert!(
        matches!(log_in("secret"), HandshakeStep::Ready(connection) if connection.user() == Some("ann"))
    );
    assert!(matches!(log_in("guess"), HandshakeStep::Rejected(_)));
    for kind in *b"QSPX" {
        let (handshake, _) = receive_expecting_pending(
            Handshake::new((1, 0), Some(&SingleUserCredentials), false),
            STARTUP_MESSAGE,
        );
        assert!(
            handshake
                .receive(&encode_message(kind, b"\0"), &mut Vec::new())
                .is_err(),
            "{}",
            char::from(kind)
        );
    }
}

#[test]
fn client_can_request_tls_only_once() {
    let mut output = Vec::new();
    let progress = Handshake::new((1, 0), None, true).receive(&SSL_REQUEST, &mut output);
    let Ok(HandshakeStep::StartTls(handshake)) = progress else {
        panic!("the server should accept TLS")
    };
    assert_eq!(
        (output, receive_expecting_pending(handshake, &SSL_REQUEST).1),
        (b"S".to_vec(), b"N".to_vec())
    );
    // Cleartext bytes sent right after the SSLRequest must be rejected. Otherwise they would be processed as if they
    // had arrived over TLS.
    assert!(
        Handshake::new((1, 0), None, true)
            .receive(&[&SSL_REQUEST[..], &[0]].concat(), &mut Vec::new())
            .is_err()
    );
}

#[test]
fn required_tls_applies_to_sessions_but_not_to_cancel_requests() {
    const STARTUP: [u8; 8] = [0, 0, 0, 8, 0, 3, 0, 0];
    const CANCEL: [u8; 16] = [0, 0, 0, 16, 4, 210, 22, 46, 0, 0, 0, 1, 0, 0, 0, 2];
    let handshake = || Handshake::new((1, 0), None, true).requiring_tls();

    let step = handshake().receive(&STARTUP, &mut Vec::new());
    assert!(matches!(step, Ok(HandshakeStep::TlsRequired)));

    let step = handshake().receive(&CANCEL, &mut Vec::new());
    assert!(matches!(step, Ok(HandshakeStep::Cancel((1, 2)))));

    let Ok(HandshakeStep::StartTls(secure)) = handshake().receive(&SSL_REQUEST, &mut Vec::new())
    else {
        panic!("the server should accept TLS")
    };
    let step = secure.receive(&STARTUP, &mut Vec::new());
    assert!(matches!(step, Ok(HandshakeStep::Ready(_))));
}

#[test]
fn http_request_on_postgres_port_is_rejected() {
    assert!(
        Handshake::new((1, 0), None, false)
            .receive(b"GET / HTTP/1.1\r\n\r\n", &mut Vec::new())
            .is_err()
    );
}

#[test]
fn statement_with_too_many_or_too_large_parameters_is_rejected() {
    assert_eq!(
        StatementTemplate::new("a $2 $1")
            .fill(|at| Some(at.to_string()))
            .as_deref(),
        Some("a 1 0")
    );
    assert_eq!(
        StatementTemplate::new("$1 $1 $1").fill(|_| Some("x".repeat(400_000))),
        None
    );
    let mut connection = new_connection();
    connection.receive(&encode_message(b'P', b"\0SELECT $40000\0\0\0"));
    connection.receive(&encode_message(b'D', b"S\0"));
    assert_eq!(connection.next_request(), Ok(None));
    assert!(String::from_utf8_lossy(connection.output_buffer()).contains("54023"));
}

const MEMORY_LIMIT: FixedMemoryLimit = FixedMemoryLimit(64 << 20);

struct Cancellation {
    is_canceled: bool,
}

impl QueryLimits for Cancellation {
    fn reserve_memory(&self, bytes: usize) -> Result<(), PgError> {
        MEMORY_LIMIT.reserve_memory(bytes)
    }

    fn is_canceled(&self) -> bool {
        self.is_canceled
    }
}

/// Runs a query on a thread with the same stack size as the production service. Returns the row count or the SQLSTATE
/// error code.
fn run_query(text: String) -> Result<usize, &'static str> {
    let run = move || {
        let catalog = Catalog::new(Vec::new(), "test", "test");
        let rows = Query::new(&text, &catalog, &MEMORY_LIMIT)
            .and_then(|query| query.run(&catalog, &mut Settings::default(), &MEMORY_LIMIT));
        rows.map(|rows| rows.len()).map_err(|error| error.code)
    };
    std::thread::Builder::new()
        .stack_size(8 << 20)
        .spawn(run)
        .expect("the thread should spawn")
        .join()
        .expect("the query should not panic")
}

#[test]
fn query_nested_beyond_depth_limit_is_rejected() {
    let chained = |count: usize| {
        let queries: String = (1..=count)
            .map(|at| format!(", q{at} AS (SELECT * FROM q{})", at - 1))
            .collect();
        format!("WITH q0 AS (SELECT 1 AS n){queries} SELECT * FROM q{count}")
    };
    let shapes: [&dyn Fn(usize) -> String; 6] = [
        &|count| format!("SELECT 1{}", " + 1".repeat(count)),
        &|count| format!("SELECT 1 WHERE true{}", " AND true".repeat(count)),
        &|count| format!("SELECT 1{}", "::int".repeat(count)),
        &|count| format!("SELECT 1, 2{}", " UNION SELECT 1, 2".repeat(count)),
        &|count| {
            format!(
                "SELECT 1 FROM (SELECT 1) t{}",
                ", (SELECT 1) t".repeat(count)
            )
        },
        &chained,
    ];
    for shape in shapes {
        let outcomes = [30, 100, 190, 390, 500].map(|count| run_query(shape(count)));
        assert!(
            outcomes
                .iter()
                .all(|outcome| matches!(outcome, Ok(1) | Err("54001"))),
            "{}: {outcomes:?}",
            shape(2)
        );
        assert_eq!(
            (outcomes[0], outcomes[4]),
            (Ok(1), Err("54001")),
            "{}",
            shape(2)
        );
    }
    assert_eq!(
        run_query(format!("SELECT 1 WHERE 1 IN (1{})", ", 2".repeat(10_000))),
        Ok(1),
        "a long IN list should not count as nesting"
    );
}

#[test]
fn depth_of_a_recursive_query_counts_wherever_it_is_read() {
    let chained = |count: usize| {
        let link = |at: usize| {
            format!(
                ", q{at} AS (SELECT n FROM q{} UNION SELECT n FROM q{at})",
                at - 1
            )
        };
        let queries: String = (1..=count).map(link).collect();

        format!("WITH RECURSIVE q0 AS (SELECT 1 AS n){queries} SELECT n FROM q{count}")
    };

    assert_eq!(run_query(chained(20)), Ok(1));
    assert_eq!(run_query(chained(100)), Err("54001"));
}

#[test]
fn query_fails_if_what_it_holds_exceeds_its_memory_limit() {
    let catalog = Catalog::new(Vec::new(), "test", "test");
    let limit = FixedMemoryLimit(2 << 20);
    let run = |text: &str| {
        let query = Query::new(text, &catalog, &limit).map_err(|error| error.code)?;
        let rows = query.run(&catalog, &mut Settings::default(), &limit);

        rows.map(|rows| rows.len()).map_err(|error| error.code)
    };

    let join = "SELECT count(*) FROM generate_series(1, 200) a, generate_series(1, 200) b";
    assert_eq!(run(join), Err("53200"));

    let same_rows_one_subquery_at_a_time =
        "SELECT (SELECT count(*) FROM generate_series(1, 200) b) FROM generate_series(1, 200) a";
    assert_eq!(run(same_rows_one_subquery_at_a_time), Ok(200));

    let link = |at: usize| {
        format!(
            ", q{at} AS (SELECT 1 FROM q{0} a, q{0} b WHERE false)",
            at - 1
        )
    };
    let queries: String = (1..=10).map(link).collect();
    let large_when_compiled = format!("WITH q0 AS (SELECT 1){queries} SELECT 1 FROM q10");
    assert_eq!(run(&large_when_compiled), Err("53200"));

    assert_eq!(
        run(&format!("SELECT 1 AS {}", "n".repeat(1025))),
        Err("42622")
    );
}

#[test]
fn oversized_or_malformed_queries_are_rejected() {
    for (text, expected) in [
        ("SELECT * FROM generate_series(1, 1000)", Ok(1000)),
        ("SELECT * FROM generate_series(1, 5000000)", Err("54000")),
        (
            "SELECT ARRAY[ARRAY[ARRAY[ARRAY[ARRAY[ARRAY[ARRAY[1]]]]]]]",
            Err("54000"),
        ),
        ("SELECT replace('a')", Err("42883")),
        ("VALUES (1, 2), (1)", Err("42601")),
    ] {
        assert_eq!(run_query(text.to_owned()), expected, "{text}");
    }
}

#[test]
fn between_follows_three_valued_logic() {
    let catalog = Catalog::new(Vec::new(), "test", "test");
    let text = "SELECT NULL NOT BETWEEN 1 AND 2, 1 BETWEEN 0 AND NULL, 1 NOT BETWEEN 2 AND NULL, 1 BETWEEN 0 AND 2";
    let rows = Query::new(text, &catalog, &MEMORY_LIMIT)
        .and_then(|query| query.run(&catalog, &mut Settings::default(), &MEMORY_LIMIT))
        .expect("the query should run");
    assert_eq!(
        rows,
        [[
            Datum::Null,
            Datum::Null,
            Datum::Bool(true),
            Datum::Bool(true)
        ]]
    );
}

#[test]
fn parameters_in_comments_and_quotes_are_not_replaced() {
    let filled = StatementTemplate::new("-- it's $1\nSELECT '\u{e4}', $1, $$ $1 $$ /* $1 */")
        .fill(|_| Some("7".to_owned()));
    assert_eq!(
        filled.as_deref(),
        Some("-- it's $1\nSELECT '\u{e4}', 7, $$ $1 $$ /* $1 */")
    );
}

#[test]
fn rows_of_an_execute_without_a_limit_go_straight_to_the_output() {
    let mut connection = new_connection();
    connection.receive(&encode_message(b'P', b"\0SELECT 1\0\0\0"));
    connection.receive(&encode_message(b'B', b"\0\0\0\0\0\0\0\0"));
    connection.receive(&encode_message(b'E', b"\0\0\0\0\0"));
    assert_eq!(
        connection.next_request(),
        Ok(Some(FrontendRequest::Execute("SELECT 1".to_owned())))
    );
    assert_eq!(
        connection.buffer_row(
            &[Datum::Int(1)],
            &[Column {
                name: "n".to_owned(),
                ty: PgType::INT4
            }]
        ),
        0
    );
    assert!(
        connection
            .output_buffer()
            .ends_with(&encode_message(b'D', b"\0\x01\0\0\0\x011"))
    );
}

#[test]
fn user_relations_and_inexact_constructs_are_rejected() {
    let rides = Relation {
        name: "rides".to_owned(),
        columns: vec![("id".to_owned(), PgType::INT4)],
        keys: 0,
        view: None,
    };
    let catalog = Catalog::new(vec![rides], "test", "test");
    for text in [
        "SELECT * FROM rides",
        "SELECT 1 FROM pg_class WHERE oid IN (SELECT id FROM rides)",
        "SELECT DATE '2026-03-01' - INTERVAL '7 days'",
        "SELECT oid FROM pg_class OFFSET 1 ROWS FETCH FIRST 1 ROWS ONLY",
        "SELECT 1 EXCEPT ALL SELECT 1",
    ] {
        assert_eq!(
            Query::new(text, &catalog, &MEMORY_LIMIT)
                .err()
                .map(|error| error.code),
            Some("0A000"),
            "{text}"
        );
    }
}

#[test]
fn set_config_changes_a_setting_or_fails() {
    let (catalog, mut settings) = (
        Catalog::new(Vec::new(), "test", "test"),
        Settings::default(),
    );
    let mut run = |text: &str, is_canceled: bool| {
        let query = Query::new(text, &catalog, &MEMORY_LIMIT).expect("the query should compile");
        query
            .run(&catalog, &mut settings, &Cancellation { is_canceled })
            .map(drop)
            .map_err(|error| error.code)
    };
    assert_eq!(
        run("SELECT set_config('application_name', 'a', false)", false),
        Ok(())
    );
    assert_eq!(
        run("SELECT set_config('application_name', 'b', false)", true),
        Err("57014")
    );
    assert_eq!(
        run("SELECT set_config('TimeZone', 'Asia/Tokyo', false)", false),
        Err("0A000")
    );
    assert_eq!(
        run("SELECT set_config('search_path', 'other', false)", false),
        Err("0A000")
    );
    assert_eq!(settings.get("application_name"), Some("a"));
}

#[test]
fn untyped_array_parameter_becomes_a_list() {
    let mut connection = new_connection();
    connection.receive(&encode_message(
        b'P',
        b"\0SELECT id=any( $1 ), id<>ALL($1), $1\0\0\0",
    ));
    connection.receive(&encode_message(b'B', b"\0\0\0\0\0\x01\0\0\0\x05{1,2}\0\0"));
    connection.receive(&encode_message(b'E', b"\0\0\0\0\0"));
    let expected = "SELECT id IN ('1', '2'), id NOT IN ('1', '2'), '{1,2}'".to_owned();
    assert_eq!(
        connection.next_request(),
        Ok(Some(FrontendRequest::Execute(expected)))
    );
}

#[test]
fn parameters_are_cast_only_in_queries_that_end() {
    for (text, expected) in [
        (
            "SELECT * FROM t LIMIT $1",
            "SELECT * FROM t LIMIT CAST(7 AS smallint)",
        ),
        (
            "SELECT * FROM t emit changes LIMIT $1",
            "SELECT * FROM t emit changes LIMIT 7",
        ),
    ] {
        let mut connection = new_connection();
        connection.receive(&encode_message(
            b'P',
            &[b"\0", text.as_bytes(), b"\0\0\x01\0\0\0\x15"].concat(),
        ));
        connection.receive(&encode_message(b'B', b"\0\0\0\0\0\x01\0\0\0\x017\0\0"));
        connection.receive(&encode_message(b'E', b"\0\0\0\0\0"));
        assert_eq!(
            connection.next_request(),
            Ok(Some(FrontendRequest::Execute(expected.to_owned())))
        );
    }
}

#[test]
fn qualified_equality_works_with_any() {
    let text =
        "SELECT n FROM generate_series(1, 3) n WHERE n OPERATOR(pg_catalog.=) ANY (ARRAY[1, 3])";
    assert_eq!(run_query(text.to_owned()), Ok(2));
}

#[test]
fn unimplemented_numeric_operators_are_rejected() {
    for (text, expected) in [
        ("SELECT 2.0 ^ 3", Err("0A000")),
        ("SELECT 6.0 & 3", Err("0A000")),
        ("SELECT 1 WHERE 6.0 / 3 = 2", Ok(1)),
    ] {
        assert_eq!(run_query(text.to_owned()), expected, "{text}");
    }
}

#[test]
fn lateral_reference_requires_an_inner_or_left_join() {
    for (join, expected) in [
        ("JOIN generate_series(a, 3)", Ok(2)),
        ("LEFT JOIN generate_series(a, 3)", Ok(2)),
        ("RIGHT JOIN generate_series(a, 3)", Err("42P10")),
        ("FULL JOIN generate_series(a, 3)", Err("42P10")),
        ("RIGHT JOIN generate_series(1, 3)", Ok(3)),
    ] {
        let text = format!("SELECT 1 FROM generate_series(1, 2) a {join} b ON a = b");
        assert_eq!(run_query(text), expected, "{join}");
    }
}

/// Runs a query and returns its first value as text.
fn query_value(text: &str) -> String {
    let catalog = Catalog::new(Vec::new(), "test", "test");
    let rows = Query::new(text, &catalog, &MEMORY_LIMIT)
        .and_then(|query| query.run(&catalog, &mut Settings::default(), &MEMORY_LIMIT))
        .expect("the query should run");

    rows[0][0].to_text()
}

#[test]
fn windows_and_aggregates_honor_nulls_first_and_last() {
    for (call, expected) in [
        ("array_agg(n ORDER BY n)", "{1,2,2,NULL}"),
        ("array_agg(n ORDER BY n NULLS FIRST)", "{NULL,1,2,2}"),
        ("array_agg(n ORDER BY n DESC NULLS LAST)", "{2,2,1,NULL}"),
        ("array_agg(DISTINCT n ORDER BY n NULLS FIRST)", "{NULL,1,2}"),
        // The number of the first row, whose value is 1.
        ("row_number() OVER (ORDER BY n NULLS FIRST)", "2"),
    ] {
        let text = format!("SELECT {call} FROM (VALUES (1), (2), (NULL), (2)) t (n)");
        assert_eq!(query_value(&text), expected, "{call}");
    }
}

#[test]
fn substring_without_from_starts_at_the_first_character() {
    assert_eq!(query_value("SELECT SUBSTRING('abc' FOR 2)"), "ab");
    assert_eq!(query_value("SELECT SUBSTRING('abc' FROM 2)"), "bc");
    assert_eq!(query_value("SELECT SUBSTRING('abc' FROM 2 FOR 1)"), "b");
}

#[test]
fn substring_counts_the_positions_before_the_first_character() {
    assert_eq!(query_value("SELECT SUBSTRING('abc' FROM 0 FOR 2)"), "a");
    assert_eq!(query_value("SELECT SUBSTRING('abc' FROM -1 FOR 2)"), "");
    assert_eq!(query_value("SELECT SUBSTRING('abc' FROM -1)"), "abc");
}

#[test]
fn like_evaluates_its_escape_for_each_row() {
    let text = "SELECT array_agg('a%' LIKE 'a#%' ESCAPE c) FROM (VALUES ('#'), (''), (NULL)) t (c)";
    assert_eq!(query_value(text), "{t,f,NULL}");

    let text = "SELECT 'a' LIKE 'a' ESCAPE '##'";
    assert_eq!(run_query(text.to_owned()), Err("22025"));
}

#[test]
fn ilike_does_not_fold_its_escape() {
    for (condition, expected) in [
        ("'a%' ILIKE 'aX%' ESCAPE 'X'", "t"),
        ("'axb' ILIKE 'aX%' ESCAPE 'X'", "f"),
        ("'AXB' ILIKE 'ax%' ESCAPE 'X'", "t"),
        ("'axb' ILIKE 'aX%' ESCAPE 'x'", "t"),
        ("'ax' ILIKE 'aXX' ESCAPE 'X'", "t"),
        (r"'a\b' ILIKE 'A\%' ESCAPE 'X'", "t"),
    ] {
        let text = format!("SELECT {condition}");
        assert_eq!(query_value(&text), expected, "{condition}");
    }
}

#[test]
fn substring_rejects_a_negative_length() {
    for call in ["substring('abc', 1, -1)", "SUBSTRING('abc' FOR -1)"] {
        assert_eq!(run_query(format!("SELECT {call}")), Err("22011"), "{call}");
    }

    assert_eq!(query_value("SELECT substring('abc', 1, 0)"), "");
    assert_eq!(query_value("SELECT substring(NULL, 1, -1) IS NULL"), "t");
}

#[test]
fn null_divided_by_zero_is_null() {
    assert_eq!(query_value("SELECT (NULL / 0) IS NULL"), "t");
    assert_eq!(query_value("SELECT (NULL % 0) IS NULL"), "t");
    assert_eq!(run_query("SELECT 1 / 0".to_owned()), Err("22012"));
}

#[test]
fn power_of_integers_is_a_double() {
    assert_eq!(query_value("SELECT 2 ^ 3"), "8");
    assert_eq!(query_value("SELECT 2 ^ (-1)"), "0.5");
    assert_eq!(query_value("SELECT (3 ^ 1) / 2"), "1.5");

    assert_eq!(run_query("SELECT 0 ^ (-1)".to_owned()), Err("2201F"));
    assert_eq!(run_query("SELECT 10 ^ 400".to_owned()), Err("22003"));
}

#[test]
fn recursive_union_removes_duplicates_of_its_first_term() {
    for (union, expected) in [("UNION", 2), ("UNION ALL", 4)] {
        let body =
            format!("SELECT 1 FROM generate_series(1, 2) {union} SELECT n + 1 FROM q WHERE n < 2");
        let text = format!("WITH RECURSIVE q (n) AS ({body}) SELECT n FROM q");
        assert_eq!(run_query(text), Ok(expected), "{union}");
    }
}
