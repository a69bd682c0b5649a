use super::*;
use crate::HttpClient;
use http_body_util::BodyExt;
use std::future::poll_fn;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Gets a body from a server that sends `response` in pieces of 4 bytes, one every 50 ms, and then stays silent.
async fn get(response: &'static str) -> Result<String, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let mut stream = listener.accept().await?.0;
        stream.read_buf(&mut Vec::with_capacity(1024)).await?;

        let mut pace = tokio::time::interval(Duration::from_millis(50));
        for piece in response.as_bytes().chunks(4) {
            pace.tick().await;
            stream.write_all(piece).await?;
        }
        stream.read_to_end(&mut Vec::new()).await
    });

    let client = HttpClient::new(None, Some(STALL_TIMEOUT));
    let request = hyper::Request::get(url).body(String::new()).unwrap();
    let response = client.send(request).await;
    let body = response.map_err(|error| error.to_string())?.into_body();

    let body = body.collect().await.map_err(|error| format!("{error:?}"))?;
    Ok(String::from_utf8(body.to_bytes().to_vec()).unwrap())
}

#[tokio::test]
async fn response_fails_if_it_stalls_but_not_if_it_is_slow() {
    let (slow, stalled_body, stalled_headers) = tokio::join!(
        get("HTTP/1.1 200 OK\r\nContent-Length: 26\r\n\r\nabcdefghijklmnopqrstuvwxyz"),
        get("HTTP/1.1 200 OK\r\nContent-Length: 26\r\n\r\nabc"),
        get("HTTP/1.1 200 OK\r\n"),
    );

    assert_eq!(slow.unwrap(), "abcdefghijklmnopqrstuvwxyz");
    for stalled in [stalled_body, stalled_headers] {
        let error = stalled.unwrap_err();
        assert!(error.contains("without progress"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn upload_makes_progress_while_the_send_buffer_drains() {
    let started_at = Instant::now();
    let mut timer = StallTimer::new(Duration::from_secs(60));

    // The peer acknowledges one byte a second, and stops with 400 bytes left.
    let unacknowledged_bytes = || 1_000 - started_at.elapsed().as_secs().min(600);
    let error = poll_fn(|cx| timer.poll_stall(cx, unacknowledged_bytes)).await;

    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert_eq!(started_at.elapsed().as_secs(), 660);
}
