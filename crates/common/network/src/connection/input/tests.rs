use super::*;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

async fn socket_pair() -> (TcpStream, Transport) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let address = listener.local_addr().expect("bound");
    let (near, far) = tokio::join!(TcpStream::connect(address), listener.accept());
    (
        near.expect("connects"),
        Transport::Plain(far.expect("accepts").0),
    )
}

async fn receive(input: &mut ReceiveBuffer, stream: &mut Transport) -> ReceiveOutcome {
    std::future::poll_fn(|cx| Poll::Ready(input.receive(stream, cx)))
        .await
        .expect("reads")
}

/// Covers attacks S01, S03 of `docs/internals/attacks.md`.
#[tokio::test]
async fn receive_buffer_grows_only_with_bytes_received() {
    let (mut near, mut far) = socket_pair().await;
    let mut input = ReceiveBuffer::new(
        Rc::new(BufferPool::default()),
        RequestReservation::default(),
        100 << 20,
    );
    near.write_all(&(100_i32 << 20).to_be_bytes())
        .await
        .expect("writes");
    let mut sent = 4;
    let mut received = 0;
    while sent < 5_000_000 {
        near.write_all(&[7; 10_000]).await.expect("writes");
        sent += 10_000;
        while received < sent {
            match receive(&mut input, &mut far).await {
                ReceiveOutcome::Bytes(bytes) => received += bytes,
                other => {
                    assert_eq!(other, ReceiveOutcome::WouldBlock);
                    tokio::task::yield_now().await;
                }
            }
            assert_eq!(input.next_frame(), Ok(None));
            let capacity = input.buffer.capacity();
            assert!(
                capacity <= 2 * received + 2 * BUFFER_BYTES,
                "{capacity} bytes allocated for {received} bytes received"
            );
        }
    }
}

/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test]
async fn idle_connection_holds_no_receive_buffer() {
    let (mut near, mut far) = socket_pair().await;
    let pool = Rc::new(BufferPool::default());
    let mut input = ReceiveBuffer::new(Rc::clone(&pool), RequestReservation::default(), 1 << 20);
    near.write_all(&[0, 0, 0, 2, 1, 2, 0])
        .await
        .expect("writes");
    while receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
        tokio::task::yield_now().await;
    }
    let frame = input.next_frame().expect("valid").expect("complete");
    assert_eq!(input.frame_bytes(frame), [1, 2]);
    assert_eq!(input.next_frame(), Ok(None));
    input.compact();
    assert_eq!(
        receive(&mut input, &mut far).await,
        ReceiveOutcome::WouldBlock
    );
    assert!(
        input.buffer.capacity() > 0,
        "a partial size prefix should stay buffered"
    );
    near.write_all(&[0, 0, 1, 9]).await.expect("writes");
    while receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
        tokio::task::yield_now().await;
    }
    assert!(input.next_frame().expect("valid").is_some());
    input.compact();
    assert_eq!(
        receive(&mut input, &mut far).await,
        ReceiveOutcome::WouldBlock
    );
    assert_eq!(input.buffer.capacity(), 0);
}

#[tokio::test]
async fn read_size_adapts_to_frame_arrival_rate() {
    let (mut near, mut far) = socket_pair().await;
    let mut input = ReceiveBuffer::new(
        Rc::new(BufferPool::default()),
        RequestReservation::default(),
        1 << 20,
    );
    let frame = [&4_000_i32.to_be_bytes()[..], &[7; 4_000]].concat();
    let mut largest = 0;
    for _ in 0..6 {
        near.write_all(&frame.repeat(64)).await.expect("writes");
        let mut frames = 0;
        while frames < 64 {
            match receive(&mut input, &mut far).await {
                ReceiveOutcome::Bytes(bytes) => largest = largest.max(bytes),
                other => {
                    assert_eq!(other, ReceiveOutcome::WouldBlock);
                    tokio::task::yield_now().await;
                }
            }
            while let Some(frame) = input.next_frame().expect("valid") {
                assert_eq!(input.frame_bytes(frame), [7; 4_000]);
                frames += 1;
            }
            input.compact();
        }
    }
    assert!(
        largest > 2 * BUFFER_BYTES,
        "the largest read was only {largest} bytes"
    );
    // Once traffic drops, the connection soon stops using a large buffer.
    for _ in 0..8 {
        near.write_all(&frame[..]).await.expect("writes");
        while receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
            tokio::task::yield_now().await;
        }
        while input.next_frame().expect("valid").is_some() {}
        input.compact();
    }
    assert_eq!(input.read_bytes, BUFFER_BYTES);
}

/// When the first bytes of the next frame follow a large frame, only a small buffer is kept for them.
/// Covers attack S03 of `docs/internals/attacks.md`.
#[tokio::test]
async fn large_buffer_is_released_when_only_start_of_next_frame_remains() {
    let (mut near, mut far) = socket_pair().await;
    let mut input = ReceiveBuffer::new(
        Rc::new(BufferPool::default()),
        RequestReservation::default(),
        100 << 20,
    );
    let bytes = [
        &3_000_000_i32.to_be_bytes()[..],
        &vec![1; 3_000_000],
        &[0, 0, 0, 9, 7],
    ]
    .concat();
    let sender = tokio::spawn(async move {
        near.write_all(&bytes).await.expect("writes");
        near
    });
    while input.next_frame().expect("valid").is_none() {
        if receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
            tokio::task::yield_now().await;
        }
    }
    while input.buffer.len() - input.start < 5 {
        input.compact();
        if receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
            tokio::task::yield_now().await;
        }
    }
    input.compact();
    assert_eq!(
        (input.next_frame(), &input.buffer[..]),
        (Ok(None), &[0, 0, 0, 9, 7][..])
    );
    assert!(
        input.buffer.capacity() <= BUFFER_BYTES,
        "{} bytes",
        input.buffer.capacity()
    );
    let mut near = sender.await.expect("the task should not panic");
    near.write_all(&[7; 8]).await.expect("writes");
    while input.next_frame().expect("valid").is_none() {
        if receive(&mut input, &mut far).await == ReceiveOutcome::WouldBlock {
            tokio::task::yield_now().await;
        }
    }
}
