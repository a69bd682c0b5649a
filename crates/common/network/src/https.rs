//! Fetches an identity provider's keys, or a token, over TLS. Only the host that the configuration names is asked: a
//! redirection is an error. The size of an answer is bounded (S31).

use crate::tls::TlsClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Duration;

/// How long the whole exchange may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Keys take some hundred bytes each.
const ANSWER_BYTES_MAX: u64 = 1024 * 1024;

/// A URL as far as it is needed.
#[derive(Debug, PartialEq, Eq)]
struct Url<'u> {
    host: &'u str,
    port: u16,
    path: &'u str,
}

fn parse(url: &str) -> Option<Url<'_>> {
    let rest = url.strip_prefix("https://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = if path.is_empty() { "/" } else { path };
    let (host, port) = match authority.rsplit_once(':') {
        // An address of IPv6 has colons of its own, within brackets.
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (authority, 443),
    };
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic()) && !text.contains('@');
    (!host.is_empty() && is_plain(host) && path.bytes().all(|byte| byte.is_ascii_graphic())).then_some(Url {
        host,
        port,
        path,
    })
}

/// A form to be sent.
#[derive(Debug)]
pub struct Form<'f> {
    /// Of `Authorization`.
    pub authorization: &'f str,
    /// Names and values, encoded.
    pub body: &'f str,
}

/// Gets what is at `url`, or posts a form there, and returns the answer's body.
///
/// # Errors
/// Why there is none, without what was sent.
pub async fn ask_over_https(tls: &TlsClient, url: &str, form: Option<Form<'_>>) -> Result<Vec<u8>, String> {
    let place = parse(url).ok_or_else(|| format!("{url} is not https://HOST[:PORT]/PATH"))?;
    let exchange = tokio::time::timeout(TIMEOUT, exchange(tls, &place, form)).await;
    let answer = exchange.map_err(|_| format!("{} did not answer in {} s", place.host, TIMEOUT.as_secs()))?;
    let answer = answer.map_err(|error| format!("{} cannot be asked: {error}", place.host))?;
    body(&answer).map(<[u8]>::to_vec).map_err(|why| format!("{} answered {why}", place.host))
}

async fn exchange(tls: &TlsClient, url: &Url<'_>, form: Option<Form<'_>>) -> std::io::Result<Vec<u8>> {
    let Url { host, port, path } = url;
    let stream = TcpStream::connect(format!("{host}:{port}")).await?;
    let mut stream = tls.connect(host, stream).await?;
    // In version 1.0 an answer comes in one piece and ends with its connection.
    let request = match form {
        None => format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nAccept: application/json\r\n\r\n"),
        Some(Form { authorization, body }) => format!(
            "POST {path} HTTP/1.0\r\nHost: {host}\r\nAccept: application/json\r\nAuthorization: {authorization}\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ),
    };
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    match stream.take(ANSWER_BYTES_MAX + 1).read_to_end(&mut answer).await {
        // Some servers close without TLS' own good-bye; the length of the body tells whether all of it is there.
        Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(answer),
    }
}

/// The body of an answer that says 200.
fn body(answer: &[u8]) -> Result<&[u8], String> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n").ok_or("something that is not HTTP")?;
    let (head, body) = (String::from_utf8_lossy(&answer[..end]), &answer[end + 4..]);
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    if status != "200" {
        let status: String = status.chars().filter(char::is_ascii_digit).take(3).collect();
        return Err(format!("with status {status}"));
    }
    let of = |name: &'static str| {
        let mut fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
        fields.find(|(field, _)| field.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
    };
    if of("transfer-encoding").is_some() {
        return Err("in pieces, which HTTP/1.0 does not have".to_owned());
    }
    let length = of("content-length").and_then(|length| length.parse::<usize>().ok());
    if body.len() as u64 > ANSWER_BYTES_MAX || length.is_some_and(|length| length != body.len()) {
        return Err("too much, or not all of it".to_owned());
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::{Url, body, parse};

    #[test]
    fn a_url_is_https_and_nothing_odd() {
        let url = |host, port, path| Some(Url { host, port, path });
        assert_eq!(parse("https://id.example/keys?x=1"), url("id.example", 443, "/keys?x=1"));
        assert_eq!(parse("https://[::1]:8443"), url("[::1]", 8443, "/"));
        assert_eq!(parse("https://[::1]/k"), url("[::1]", 443, "/k"));
        for wrong in
            ["http://a/", "file:///etc/passwd", "https://", "https://a:x/", "https://b@a/", "https://a/ b\r\nc"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_a_whole_answer_counts() {
        assert_eq!(body(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"), Ok(&b"{}"[..]));
        assert_eq!(body(b"HTTP/1.0 200 OK\r\n\r\n{}"), Ok(&b"{}"[..]));
        for wrong in [
            &b""[..],
            b"HTTP/1.0 200 OK",
            b"HTTP/1.0 302 Found\r\nLocation: https://other.example/\r\n\r\n",
            b"HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\n{}",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
        ] {
            assert!(body(wrong).is_err(), "{wrong:?}");
        }
    }
}
