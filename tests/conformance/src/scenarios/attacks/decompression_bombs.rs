//! Attacks with hand-built decompression bombs for each codec (S16 in docs/internals/attacks.md).

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack, resident_kib};
use super::requests::{
    ACKS_ALL, create_topic, encode_array_len, encode_string, list_offset, list_offsets_body,
    now_ms, produce, send_request,
};
use conformance::batch_builder::{HandcraftedBatch, write_varint};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::wire::{connect, request_frame};
use std::io::Write;

const MESSAGE_TOO_LARGE: i16 = 10;

const GZIP: i16 = 1;
const SNAPPY: i16 = 2;
const LZ4: i16 = 3;
const ZSTD: i16 = 4;

/// The largest zstd window that the broker accepts, in KiB (128 MiB). Kafka's producers request this window at their
/// highest compression level, regardless of batch size. Each event loop holds one window in memory while it
/// decompresses.
const MAX_ZSTD_WINDOW_KIB: u64 = 128 << 10;
/// The number of event loops that may decompress concurrently in these tests.
const MAX_EVENT_LOOPS: u64 = 2;

/// One MiB, the unit for the sizes of the all-zero record values.
const MIB: usize = 1 << 20;

/// The number of batches in the multi-batch Produce request. Their combined decompressed size exceeds the limit for a
/// single batch.
const BATCHES_PER_REQUEST: usize = 6;
/// The number of ListOffsets timestamp lookups that each of the [`PIPELINING_CONNECTIONS`] connections sends without
/// waiting for responses.
const PIPELINED_TIMESTAMP_LOOKUPS: i32 = 300;
const PIPELINING_CONNECTIONS: usize = 4;
/// The number of topics in one multi-topic ListOffsets request. Each of the [`MULTI_TOPIC_CONNECTIONS`] connections
/// sends two such requests.
const TOPICS_PER_LIST_OFFSETS: usize = 8;
const MULTI_TOPIC_CONNECTIONS: usize = 2;

/// Returns the description, codec and payload of each decompression bomb. Each payload decompresses to one record with
/// a large all-zero value.
fn decompression_bomb_cases() -> Vec<(&'static str, i16, Vec<u8>)> {
    vec![
        (
            "a gzip bomb of 100 MiB with a wrong checksum",
            GZIP,
            gzip_bomb(100 * MIB),
        ),
        (
            "a snappy bomb of 19 MiB",
            SNAPPY,
            snappy_bomb(19 * MIB, None),
        ),
        (
            "a snappy block that claims 4 GiB",
            SNAPPY,
            snappy_bomb(64, Some(u32::MAX)),
        ),
        ("an lz4 bomb of 200 MiB", LZ4, lz4_bomb(50)),
        ("a zstd bomb of 500 MiB", ZSTD, zstd_bomb(500 * MIB, 20)),
        ("a zstd bomb beyond 2 GiB", ZSTD, zstd_bomb(2100 * MIB, 20)),
    ]
}

/// Wraps a compressed payload in a batch.
fn compressed_batch(codec: i16, payload: Vec<u8>) -> Vec<u8> {
    let time = now_ms();
    let attributes = codec;
    HandcraftedBatch {
        attributes,
        count: 1,
        last_offset_delta: 0,
        payload,
        ..HandcraftedBatch::new(time, &[])
    }
    .encode()
}

pub(in super::super) fn decompression_bombs(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    create_topic(
        &mut stream,
        "bounded",
        &[("max.decompressed.message.bytes", "1048576")],
    )?;
    for (number, (description, codec, payload)) in
        decompression_bomb_cases().into_iter().enumerate()
    {
        let bytes = compressed_batch(codec, payload);
        ensure(bytes.len() < MIB, || {
            format!(
                "{description} is too large when compressed: {} bytes",
                bytes.len()
            )
        })?;
        let (error, _) = produce(&mut stream, "bounded", ACKS_ALL, &bytes).context(description)?;
        ensure(error != 0, || {
            format!("{description} got past max.decompressed.message.bytes")
        })?;
        // With the default topic config, a decompressed record may be as large as the largest Java array, so the broker
        // may accept the decompression bomb. If it does, reading the batch later must be harmless too.
        let topic = format!("any{number}");
        create_topic(&mut stream, &topic, &[])?;
        let (error, _) = produce(&mut stream, &topic, ACKS_ALL, &bytes).context(description)?;
        context.report_measurement(&format!(
            "{description} in {} bytes: error {error}, {} KiB resident",
            bytes.len(),
            resident_kib(&target.node)?
        ));
        let rejected = description.contains("wrong")
            || description.contains("claims")
            || description.contains("beyond");
        ensure(error != 0 || !rejected, || {
            format!("{description} was accepted")
        })?;
        let (again, offset) =
            list_offset(&mut stream, &topic, now_ms() - 1_000_000).context(description)?;
        ensure(
            (again, offset) == (0, if error == 0 { 0 } else { -1 }),
            || {
                format!(
                    "{description}: produce returned error {error}, and the timestamp lookup returned error {again}, offset {offset}"
                )
            },
        )?;
    }
    target.finish(context, "bombs of every codec", MAX_RSS_GROWTH_KIB)
}

pub(in super::super) fn zstd_windows(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut streams = [
        connect(&target.node.address)?,
        connect(&target.node.address)?,
    ];
    create_topic(&mut streams[0], "any", &[])?;
    let bytes = compressed_batch(ZSTD, zstd_bomb(300 * MIB, 27));
    for attempt in 0..4 {
        let (error, _) = produce(&mut streams[attempt % 2], "any", ACKS_ALL, &bytes)?;
        ensure(error == 0, || {
            format!("a record of 300 MiB was rejected with error {error}")
        })?;
    }
    let (error, _) = produce(
        &mut streams[0],
        "any",
        ACKS_ALL,
        &compressed_batch(ZSTD, zstd_bomb(1000, 31)),
    )?;
    ensure(error != 0, || "a window of 2 GiB was accepted".to_owned())?;
    target.finish(
        context,
        "zstd windows of 128 MiB",
        MAX_EVENT_LOOPS * MAX_ZSTD_WINDOW_KIB + MAX_RSS_GROWTH_KIB,
    )
}

/// Sends many decompression bombs in one Produce request. The broker must apply the size limit for a single batch to
/// their combined decompressed size.
pub(in super::super) fn many_bombs_in_one_request(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    let bytes = compressed_batch(ZSTD, zstd_bomb(600 * MIB, 20));
    let mut body = [
        &(-1_i16).to_be_bytes()[..],
        &ACKS_ALL.to_be_bytes(),
        &30_000_i32.to_be_bytes(),
        &encode_array_len(BATCHES_PER_REQUEST),
    ]
    .concat();
    for number in 0..BATCHES_PER_REQUEST {
        let topic = format!("any{number}");
        create_topic(&mut stream, &topic, &[])?;
        body.extend(
            [
                &encode_string(topic.as_bytes())[..],
                &encode_array_len(1),
                &0_i32.to_be_bytes(),
                &encode_array_len(bytes.len()),
            ]
            .concat(),
        );
        body.extend(&bytes);
    }
    let response = send_request(&mut stream, 0, 7, &body)?;
    // The layout is correlation ID and topic count, then per topic: name, partition count, index, error code and three
    // int64s.
    let error = |number: usize| {
        response
            .get(8 + number * 40 + 6 + 4 + 4..)
            .and_then(|rest| rest.first_chunk::<2>())
    };
    let errors: Vec<_> = (0..BATCHES_PER_REQUEST)
        .map(|number| error(number).map_or(-1, |code| i16::from_be_bytes(*code)))
        .collect();
    ensure(
        errors
            == [
                0,
                0,
                0,
                MESSAGE_TOO_LARGE,
                MESSAGE_TOO_LARGE,
                MESSAGE_TOO_LARGE,
            ],
        || format!("batches of 600 MiB in one request returned errors {errors:?}"),
    )?;
    target.finish(context, "bombs in one request", MAX_RSS_GROWTH_KIB)
}

/// Sends ListOffsets timestamp lookups that make the broker decompress a stored decompression bomb. Some connections
/// pipeline many requests, and others put many lookups into one request. Each lookup takes about 100 ms, and the event
/// loop must serve other connections between any two lookups.
pub(in super::super) fn timestamp_lookups_on_bomb(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    let bytes = compressed_batch(ZSTD, zstd_bomb(600 * MIB, 20));
    let topics: Vec<String> = (0..TOPICS_PER_LIST_OFFSETS)
        .map(|number| format!("any{number}"))
        .collect();
    for topic in &topics {
        create_topic(&mut stream, topic, &[])?;
        let (error, _) = produce(&mut stream, topic, ACKS_ALL, &bytes)?;
        ensure(error == 0, || {
            format!("a record of 600 MiB was rejected with error {error}")
        })?;
    }
    let (single, all) = (
        list_offsets_body(&topics[..1], now_ms() - 1_000_000),
        list_offsets_body(&topics, 0),
    );
    let mut impatient = Vec::new();
    for (connections, lookups, body) in [
        (PIPELINING_CONNECTIONS, PIPELINED_TIMESTAMP_LOOKUPS, single),
        (MULTI_TOPIC_CONNECTIONS, 2, all),
    ] {
        let frames: Vec<u8> = (0..lookups)
            .flat_map(|id| request_frame(2, 1, id, &body))
            .collect();
        for _ in 0..connections {
            let mut stream = connect(&target.node.address)?;
            stream.write_all(&frames).context("look-ups")?;
            impatient.push(stream);
        }
    }
    for _ in 0..context.repetitions(1) {
        target
            .await_canary_round_trip()
            .context("during timestamp lookups")?;
    }
    drop(impatient);
    target.finish(context, "timestamp lookups in bombs", MAX_RSS_GROWTH_KIB)
}

/// Encodes the fields of a record that precede its value, for a value of `zeros` zero bytes. The caller must follow
/// them with `zeros + 1` zero bytes: the value, and a header count of zero.
fn record_prefix(zeros: usize) -> Vec<u8> {
    let mut body = vec![0, 0, 0, 1];
    write_varint(&mut body, zeros as i64);
    let mut head = Vec::new();
    write_varint(&mut head, (body.len() + zeros + 1) as i64);
    [head, body].concat()
}

/// Builds a zstd frame of RLE blocks, each encoding 128 KiB in four bytes.
fn zstd_bomb(zeros: usize, window_log: u8) -> Vec<u8> {
    const RLE_BLOCK_BYTES: usize = 128 << 10;
    let block = |last: bool, kind: u32, size: usize| {
        let header = u32::from(last) | kind << 1 | (size as u32) << 3;
        header.to_le_bytes()[..3].to_vec()
    };
    let mut out = vec![0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3];
    let head = record_prefix(zeros);
    out.extend([block(false, 0, head.len()), head].concat());
    let mut left = zeros + 1;
    while left > 0 {
        let size = left.min(RLE_BLOCK_BYTES);
        left -= size;
        out.extend(block(left == 0, 1, size));
        out.push(0);
    }
    out
}

/// Builds an LZ4 frame of blocks just under 4 MiB. Each is one long match of zeros, at a ratio of 255 to 1.
fn lz4_bomb(blocks: usize) -> Vec<u8> {
    const MATCH_LENGTH_BYTES: usize = 16_000;
    const LZ4_TRAILING_LITERAL_BYTES: usize = 5;
    // The decompressed size of one block: one leading literal, the match, and the trailing literals. The match length
    // is 4 + 15 from the token, plus 255 for each extension byte except the final 0.
    let plain = 1 + 4 + 15 + 255 * MATCH_LENGTH_BYTES + LZ4_TRAILING_LITERAL_BYTES;
    // The value is one byte shorter than the decompressed blocks, because the last zero byte is the record's header
    // count.
    let zeros = blocks * plain - 1;
    let mut out = vec![
        0x04,
        0x22,
        0x4d,
        0x18,
        0x60,
        0x70,
        LZ4_HEADER_CHECKSUM_4_MIB,
    ];
    let stored = record_prefix(zeros);
    out.extend((stored.len() as u32 | 0x8000_0000).to_le_bytes());
    out.extend(stored);
    for _ in 0..blocks {
        let mut block = vec![0x1f, 0, 1, 0];
        block.extend([255; MATCH_LENGTH_BYTES]);
        block.extend([0, (LZ4_TRAILING_LITERAL_BYTES as u8) << 4]);
        block.extend([0; LZ4_TRAILING_LITERAL_BYTES]);
        out.extend((block.len() as u32).to_le_bytes());
        out.extend(block);
    }
    out.extend([0; 4]);
    out
}

/// The LZ4 header checksum for a frame with independent 4 MiB blocks: the second byte of the XXH32 hash of the frame
/// descriptor.
const LZ4_HEADER_CHECKSUM_4_MIB: u8 = 0x73;

/// Builds a Snappy decompression bomb in xerial framing: a single block that consists of 64-byte copy operations. If
/// `claim` is set, the block declares that decompressed size instead of its real size.
fn snappy_bomb(zeros: usize, claim: Option<u32>) -> Vec<u8> {
    let head = record_prefix(zeros);
    let copies = zeros.div_ceil(64);
    let plain = claim.unwrap_or((head.len() + 1 + copies * 64) as u32);
    let mut block = Vec::new();
    let mut left = plain;
    while left >= 0x80 {
        block.push((left & 0x7f) as u8 | 0x80);
        left >>= 7;
    }
    block.push(left as u8);
    // Literals for the record prefix and one zero, then copies from one byte back.
    block.push(((head.len() as u8 + 1) - 1) << 2);
    block.extend(head);
    block.push(0);
    for _ in 0..copies {
        block.extend([0xfe, 1, 0]);
    }
    let mut out = vec![
        0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1,
    ];
    out.extend((block.len() as u32).to_be_bytes());
    out.extend(block);
    out
}

/// A deflate bit writer, least significant bit first.
#[derive(Default)]
struct DeflateBitWriter {
    out: Vec<u8>,
    used_bits: u32,
}

impl DeflateBitWriter {
    fn write_bits(&mut self, value: u32, count: u32) {
        for bit in 0..count {
            if self.used_bits == 0 {
                self.out.push(0);
            }
            if let Some(last) = self.out.last_mut() {
                *last |= ((value >> bit & 1) as u8) << self.used_bits;
            }
            self.used_bits = (self.used_bits + 1) % 8;
        }
    }

    /// Writes a Huffman code, most significant bit first.
    fn write_huffman_code(&mut self, code: u32, count: u32) {
        (0..count)
            .rev()
            .for_each(|bit| self.write_bits(code >> bit & 1, 1));
    }

    /// Writes a literal in the fixed Huffman code.
    fn write_literal(&mut self, byte: u8) {
        match byte {
            0..=143 => self.write_huffman_code(0x30 + u32::from(byte), 8),
            _ => self.write_huffman_code(0x190 + u32::from(byte) - 144, 9),
        }
    }
}

/// Builds a gzip stream with one fixed-Huffman block, which encodes each 258 zeros in 13 bits. The stream's checksum is
/// wrong, but a reader only finds out after decompressing everything.
fn gzip_bomb(zeros: usize) -> Vec<u8> {
    let mut bits = DeflateBitWriter::default();
    bits.write_bits(0b011, 3);
    record_prefix(zeros)
        .into_iter()
        .chain([0])
        .for_each(|byte| bits.write_literal(byte));
    for _ in 0..zeros / 258 {
        bits.write_huffman_code(0b1100_0101, 8);
        bits.write_huffman_code(0, 5);
    }
    (0..zeros % 258).for_each(|_| bits.write_literal(0));
    bits.write_huffman_code(0, 7);
    let header = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];
    [&header[..], &bits.out, &[1; 8]].concat()
}
