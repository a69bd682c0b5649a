mod limits;

use super::{
    Listener, ListenerOptions, Response, normalize_path, route_by, serve, serve_connection,
};
use crate::listener::resolve_address;
use crate::request::is_loopback_host;
use auth::Credentials;
use axum::Router;
use axum::extract::Path;
use axum::middleware::map_request;
use axum::routing::{get, post};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test]
fn public_listener_requires_authentication_or_opt_in() {
    let with_login = ListenerOptions {
        has_authentication: true,
        ..ListenerOptions::default()
    };
    let on_purpose = ListenerOptions {
        allow_unauthenticated_remote: true,
        ..ListenerOptions::default()
    };
    let loopback = Listener::open("127.0.0.1:0", &ListenerOptions::default())
        .expect("a loopback listener should open");
    assert!(
        !loopback.is_remotely_reachable() && loopback.to_string().starts_with("http://127.0.0.1:"),
        "{loopback}"
    );
    for other in ["0.0.0.0:0", "[::]:0"] {
        let error = Listener::open(other, &ListenerOptions::default())
            .expect_err("an unauthenticated public listener should be rejected")
            .to_string();
        assert!(error.contains("use 127.0.0.1"), "{error}");
        for options in [&with_login, &on_purpose] {
            assert!(
                Listener::open(other, options)
                    .expect("an authenticated or explicitly insecure listener should open")
                    .is_remotely_reachable()
            );
        }
    }
    for (invalid, reason) in [
        ("nonsense", "not HOST:PORT"),
        ("ftp://[::1]:0", "neither"),
        ("https://[::1]:0", "certificate"),
    ] {
        let error = Listener::open(invalid, &with_login)
            .expect_err(invalid)
            .to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn loopback_hosts_are_recognized_with_or_without_port() {
    for loopback in [
        "localhost",
        "LocalHost:8081",
        "127.0.0.1:8081",
        "127.9.9.9",
        "[::1]:8081",
    ] {
        assert!(is_loopback_host(loopback), "{loopback}");
    }
    for other in [
        "example.com",
        "127.0.0.1.example.com:80",
        "localhost.example.com",
        "[2001:db8::1]:80",
        "null",
        "",
    ] {
        assert!(!is_loopback_host(other), "{other}");
    }
}

async fn send_request(address: std::net::SocketAddr, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connects");
    let request = format!(
        "POST /x?y=1 HTTP/1.1\r\n{headers}Content-Length: 2\r\nConnection: close\r\n\r\nhi"
    );
    stream.write_all(request.as_bytes()).await.expect("asks");
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .await
        .expect("the response should arrive");
    response
}

#[tokio::test]
async fn forwarded_address_is_accepted_only_with_the_listeners_secret() {
    let test = async {
        for (secret, sent, expected) in [
            (Some("a"), "a", "192.0.2.1\n"),
            (Some("a"), "b", "other addresses\n"),
            (None, "a", "other addresses\n"),
        ] {
            let listener =
                Listener::open("127.0.0.1:0", &ListenerOptions::default()).expect("loopback");
            let address = listener.address();
            let echo = |request: super::Request| async move {
                Response::text(200, &request.client_ip().to_string())
            };
            tokio::task::spawn_local(serve(
                listener.with_forwarding_secret(secret.map(auth::Secret::new)),
                Router::new().fallback(echo),
            ));
            let headers = format!(
                "Host: localhost\r\n{}: 192.0.2.1 {sent}\r\n",
                super::FORWARDED_FOR_HEADER
            );
            let response = send_request(address, &headers).await;
            assert!(response.ends_with(expected), "{response}");
        }
    };
    tokio::task::LocalSet::new().run_until(test).await;
}

/// In a DNS rebinding attack, the attacker's domain resolves to 127.0.0.1, so the browser reaches the local server but
/// sends the attacker's domain in the `Host` header.
#[tokio::test]
async fn loopback_listener_rejects_non_local_host_or_origin_header() {
    let listener = Listener::open("127.0.0.1:0", &ListenerOptions::default()).expect("loopback");
    let address = listener.address();
    let echo = |request: super::Request| async move {
        match request.credentials() {
            Err(error) => return error,
            Ok(Some(Credentials::Password { user, password, .. })) => {
                return Response::text(200, &format!("{user} {}", password.expose_secret()));
            }
            Ok(Some(Credentials::Bearer(token))) => {
                return Response::text(200, token.expose_secret());
            }
            Ok(None) => {}
        }
        let body = request
            .read_body()
            .await
            .map(|body| String::from_utf8_lossy(&body).into_owned())
            .unwrap_or_default();
        Response::text(
            200,
            &format!(
                "{} {} {} {body}",
                request.method(),
                request.path(),
                request.query()
            ),
        )
    };
    let test = async {
        tokio::task::spawn_local(serve(listener, Router::new().fallback(echo)));
        let response = send_request(address, "Host: localhost:1\r\n").await;
        assert!(
            response.starts_with("HTTP/1.1 200") && response.ends_with("POST /x y=1 hi\n"),
            "{response}"
        );
        let response = send_request(
            address,
            "Host: localhost\r\nAuthorization: Basic YWxpY2U6YTpi\r\n",
        )
        .await;
        assert!(
            response.ends_with("alice a:b\n"),
            "a password may contain colons: {response}"
        );
        let response =
            send_request(address, "Host: localhost\r\nAuthorization: Basic Og==\r\n").await;
        assert!(
            response.ends_with("hi\n"),
            "an empty user name should count as no credentials: {response}"
        );
        let response = send_request(
            address,
            "Host: localhost\r\nAuthorization: Bearer x.y.z\r\n",
        )
        .await;
        assert!(response.ends_with("x.y.z\n"), "{response}");
        for headers in [
            "Authorization: Digest x\r\n",
            "Authorization: Basic =\r\n",
            "Authorization: Basic YQ==\r\n",
        ] {
            let response = send_request(address, headers).await;
            assert!(
                response.starts_with("HTTP/1.1 401")
                    && response.contains("www-authenticate: Basic"),
                "{response}"
            );
        }
        for headers in [
            "Host: evil.example\r\n",
            "Host: localhost\r\nOrigin: https://evil.example\r\n",
            "Host: localhost\r\nOrigin: null\r\n",
        ] {
            let response = send_request(address, headers).await;
            assert!(response.starts_with("HTTP/1.1 403"), "{response}");
        }
    };
    tokio::task::LocalSet::new().run_until(test).await;
}

/// Sends one request with a two-byte body to `router`, and returns the response.
async fn exchange(router: Router, method_and_target: &str) -> String {
    let (mut client, server) = tokio::io::duplex(64 << 10);
    let request =
        format!("{method_and_target} HTTP/1.1\r\nContent-Length: 2\r\nConnection: close\r\n\r\nhi");
    client.write_all(request.as_bytes()).await.expect("sends");

    serve_connection(server, router).await.expect("serves");

    let mut response = String::new();
    client.read_to_string(&mut response).await.expect("reads");
    response
}

#[tokio::test]
async fn equivalent_paths_select_the_same_route() {
    let echo = |Path(name): Path<String>| async move { format!("[{name}]") };
    let router = route_by(
        normalize_path,
        Router::new().route("/topics/{name}/configs:alter", post(echo)),
    );

    for (target, expected) in [
        ("/topics/a/configs:alter", "[a]"),
        ("//%74opics//a/configs%3aalter/?x=1", "[a]"),
        ("/topics/a%2Fb+%2541/configs:alter", "[a/b+%41]"),
        ("/topics/%ff%/configs:alter", "[\u{fffd}%]"),
        (&"/!".repeat(20_000), "too long\n"),
    ] {
        let response = exchange(router.clone(), &format!("POST {target}")).await;
        assert!(response.ends_with(expected), "{target}: {response}");
    }
}

#[tokio::test]
async fn rejection_by_middleware_does_not_reveal_routes() {
    let reject = async |_: axum::extract::Request| {
        Err::<axum::extract::Request, _>(Response::text(401, "log in"))
    };
    let router = Router::new()
        .route("/known", get(async || "secret"))
        .layer(map_request(reject));

    let response = exchange(router, "POST /known").await;
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    assert!(!response.contains("GET"), "{response}");
}

#[tokio::test]
async fn axum_extractors_cannot_bypass_body_limits() {
    let echo = |body: String| async move { format!("[{body}]") };

    let response = exchange(Router::new().fallback(echo), "POST /").await;
    assert!(response.ends_with("[]"), "{response}");
}

/// Regression test: the statically linked binary in a container resolved `:9404` to no address.
#[test]
fn empty_host_resolves_to_all_interfaces() {
    let found = resolve_address(":9404").unwrap();
    assert!(
        found
            .iter()
            .all(|address| address.ip().is_unspecified() && address.port() == 9404),
        "{found:?}"
    );
    assert_eq!(
        found
            .iter()
            .map(|address| address.is_ipv4())
            .collect::<Vec<_>>(),
        [false, true]
    );
    assert_eq!(
        resolve_address("127.0.0.1:80").unwrap(),
        ["127.0.0.1:80".parse().unwrap()]
    );
    assert!(resolve_address(":many").is_err() && resolve_address("127.0.0.1").is_err());
}
