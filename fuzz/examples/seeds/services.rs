//! Seeds for authentication, HTTP and SQL, based on what ordinary clients send.

use super::{Seeds, read_repo_file};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

const POSTGRES_QUERIES: &[&str] = &[
    "SELECT id, upper(city) || '!' AS name, at FROM rides WHERE id > 0 AND city LIKE 'U%' ORDER BY 2 DESC LIMIT 3 OFFSET 1",
    "SELECT city, count(*), max(id), string_agg(city, ',' ORDER BY id), array_agg(DISTINCT id) FROM rides GROUP BY 1 HAVING count(*) > 0",
    "SELECT c.relname, a.attname, format_type(a.atttypid, a.atttypmod) FROM pg_class c LEFT JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.oid = 'rides'::regclass",
    "WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 5) SELECT sum(n), avg(n) FROM t",
    "SELECT * FROM generate_series(1, 9, 2) s, unnest(ARRAY[1, 2]) WITH ORDINALITY u WHERE s IN (SELECT id FROM rides) OR s = ANY('{3,5}')",
    "SELECT date_trunc('week', at), date_trunc('month', at), at + INTERVAL '5 minutes', extract(epoch FROM at), at::date - 1 FROM rides WHERE id = 1",
    "SELECT CASE id WHEN 1 THEN 1.5 * 2.25 ELSE -id / 3 END, coalesce(city, ''), nullif(id, 1), row_number() OVER (ORDER BY id) FROM rides WHERE id BETWEEN 0 AND 9",
    "SELECT substring('abc' FROM 2 FOR 1), split_part('a,b', ',', 2), replace('a', 'a', 'b'), round(1.25, 1), trim(BOTH 'x' FROM 'xa'), format('%s', 1)",
    "VALUES (1, 'a'), (2, 'b') EXCEPT SELECT 2, 'b'",
    "SELECT '2026-12-01T02:00+02'::timestamptz, '12:30:05.25'::time, '\\x00ff'::bytea, (ARRAY[1, 2])[1], (1, 'a'), json_build_object('a', 1)",
    "SELECT id FROM rides r WHERE id = $1 AND EXISTS (SELECT 1 FROM rides WHERE city = r.city) LIMIT $2",
];

const HTTP_REQUESTS: &[&str] = &[
    "GET /subjects/a%2Db/versions/1?format=resolved&deleted=true HTTP/1.1\r\nHost: localhost:8081\r\nAuthorization: Basic YTpi\r\nAccept: application/json\r\n\r\n",
    "POST /contexts/.team/subjects/a/versions HTTP/1.1\r\nHost: [::1]:1\r\nOrigin: http://localhost\r\nAuthorization: Bearer a.b.c\r\nContent-Length: 2\r\n\r\n{}",
    "PUT /config HTTP/1.1\r\nHost: 127.0.0.1\r\nCookie: a=1; session=2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\nGET / HTTP/1.0\r\n\r\n",
];

/// Concatenates `parts`, each prefixed with its length.
fn length_prefixed(parts: &[&[u8]]) -> Vec<u8> {
    parts
        .iter()
        .flat_map(|part| [&(part.len() as u16).to_be_bytes()[..], part].concat())
        .collect()
}

fn postgres_message(kind: &str, body: &[u8]) -> Vec<u8> {
    [
        kind.as_bytes(),
        &(body.len() as u32 + 4).to_be_bytes(),
        body,
    ]
    .concat()
}

pub(super) fn add_service_seeds(seeds: &mut Seeds) {
    let (first, last): (&[u8], &[u8]) = (
        b"n,,n=ann,r=client",
        b"c=biws,r=clientserver,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
    );
    let sasl: [(u8, &[&[u8]]); 4] = [
        (0, &[b"\0ann\0guess"]),
        (1, &[first, last]),
        (2, &[b"n,a=ann,n=a=2Cb,r=client,tokenauth=true", last]),
        (
            3,
            &[
                b"n,a=ann,\x01auth=Bearer e30.e30.AAAA\x01key=value\x01\x01",
                b"\x01",
            ],
        ),
    ];
    seeds.insert(
        "sasl",
        sasl.map(|(mechanism, messages)| [vec![mechanism], length_prefixed(messages)].concat())
            .into(),
    );
    let claims =
        br#"{"sub":"ann","aud":["kafka"],"iss":"i","iat":1750000000,"nbf":1.7e9,"exp":1750000060}"#;
    let keys = br#"{"keys":[{"kty":"RSA","kid":"one","use":"sig","n":"AQAB","e":"AQAB"},{"kty":"EC","crv":"P-256","x":"AA","y":"AA"}]}"#;
    let token = |algorithm| {
        [
            length_prefixed(&[
                format!(r#"{{"alg":"{algorithm}","kid":"one"}}"#).as_bytes(),
                claims,
            ]),
            keys.into(),
        ]
        .concat()
    };
    seeds.insert("jwt", ["ES256", "RS256"].map(token).into());
    seeds.insert("certificate", vec![version_1_certificate()]);
    seeds.insert(
        "http",
        HTTP_REQUESTS
            .iter()
            .map(|request| request.as_bytes().to_vec())
            .collect(),
    );
    add_postgres_seeds(seeds, (first, last));
    let scripts = ["queries.sql", "running.sql"]
        .map(|name| read_repo_file(&format!("crates/sql/sql-planner/testdata/{name}")));
    let statements = |case: &str| {
        case.lines()
            .filter(|line| line.starts_with(char::is_alphabetic))
            .collect::<String>()
    };
    let cases = scripts
        .iter()
        .flat_map(|script| script.split("\n\n"))
        .map(statements);
    seeds.insert(
        "sql",
        cases
            .filter(|case| (1..600).contains(&case.len()))
            .map(String::into_bytes)
            .collect(),
    );
    let mut rng = types::SeededRng::new(1);
    seeds.insert(
        "requests",
        (0..8)
            .map(|_| {
                (0..4 * (1 + fuzz::requests::REQUESTS_PER_INPUT))
                    .map(|_| rng.next_u64() as u8 & 0xfe)
                    .collect()
            })
            .collect(),
    );
}

fn add_postgres_seeds(seeds: &mut Seeds, (first, last): (&[u8], &[u8])) {
    let startup = postgres_message("", b"\0\x03\0\0user\0ann\0database\0thalweg\0\0");
    let initial = postgres_message(
        "p",
        &[
            b"SCRAM-SHA-256\0",
            &(first.len() as u32).to_be_bytes()[..],
            first,
        ]
        .concat(),
    );
    let login = length_prefixed(&[
        &postgres_message("", &[4, 210, 22, 47]),
        &startup,
        &initial,
        &postgres_message("p", last),
    ]);
    let cancel = length_prefixed(&[&postgres_message(
        "",
        &[4, 210, 22, 46, 0, 0, 0, 1, 0, 0, 0, 2],
    )]);
    seeds.insert("postgres_startup", vec![login, cancel]);
    seeds.insert(
        "postgres_sql",
        POSTGRES_QUERIES
            .iter()
            .map(|query| query.as_bytes().to_vec())
            .collect(),
    );
    // Each entry is the type OID of a parameter and a sample value in that type's binary format.
    let parameters: [(u32, &[u8]); 5] = [
        (25, b"it's"),
        (1082, &[0, 0, 0, 9]),
        (1184, &[0, 0, 0, 0, 0, 0, 0, 9]),
        (1700, &[0, 1, 0, 0, 0, 0, 0, 2, 0, 7]),
        (
            1007,
            &[
                0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 23, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 9,
            ],
        ),
    ];
    let session = |(kind, value): (u32, &[u8])| {
        let bind = [
            &b"p\0s\0\0\x01\0\x01\0\x01"[..],
            &(value.len() as u32).to_be_bytes(),
            value,
            b"\0\x01\0\x01",
        ]
        .concat();
        let parse = [&b"s\0SELECT $1, '$2'\0\0\x01"[..], &kind.to_be_bytes()].concat();
        let messages: [(&str, &[u8]); 9] = [
            ("P", &parse),
            ("D", b"Ss\0"),
            ("B", &bind),
            ("D", b"Pp\0"),
            ("E", b"p\0\0\0\0\x01"),
            ("E", b"p\0\0\0\0\0"),
            ("C", b"Ss\0"),
            ("S", b""),
            ("Q", b"SELECT 1\0"),
        ];
        messages
            .iter()
            .flat_map(|(kind, body)| postgres_message(kind, body))
            .collect()
    };
    seeds.insert("postgres_session", parameters.map(session).into());
}

/// Returns the certificate that follows the private key in a test keystore, as DER.
fn version_1_certificate() -> Vec<u8> {
    let keystore = read_repo_file("crates/security/auth/testdata/version_1/node.pem");
    let (_, certificate) = keystore
        .split_once("-----BEGIN CERTIFICATE-----")
        .expect("the keystore should have a certificate");

    let encoded: String = certificate
        .lines()
        .filter(|line| !line.starts_with("-----"))
        .collect();
    BASE64_STANDARD
        .decode(encoded)
        .expect("the certificate should be Base64")
}
