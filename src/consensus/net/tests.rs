//! Tests that pin the exact bytes of the protocol, and check that corrupt bytes are refused.
//!
//! Members of consecutive releases must understand each other. Any change to the format therefore requires a
//! new protocol version, and the old format must stay supported.

use super::error::Refusal;
use super::frame::{Decoder, Encoder, FrameError, HEADER_BYTES, Kind, Span, header_of};
use super::handshake::{
    Challenge, Conclusion, Hello, InvalidHandshake, Proof, Purpose, VERSION_MAX, VERSION_MIN,
};
use super::secret::{FrameMac, HandshakeSide, Secret, Transcript};
use crate::base::model::ids::{BootId, ClusterId, MemberId};

const ALL_KINDS: &[Kind] =
    &[Kind::Urgent, Kind::Data, Kind::Bulk, Kind::Ping, Kind::JoinRequest, Kind::JoinResponse];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn without_whitespace(pinned: &str) -> String {
    pinned.split_whitespace().collect()
}

fn hello() -> Hello {
    Hello {
        version_min: 1,
        version_max: 2,
        purpose: Purpose::Bulk,
        has_secret: true,
        cluster: ClusterId::new(0x0102),
        from: MemberId::new(3),
        to: MemberId::new(4),
        boot: BootId::new(5),
        session: 6,
        nonce: [7; 32],
    }
}

fn challenge() -> Challenge {
    Challenge {
        version_min: 1,
        version_max: 2,
        version: 1,
        refusal: None,
        has_secret: true,
        cluster: ClusterId::new(0x0102),
        from: MemberId::new(4),
        to: MemberId::new(3),
        boot: BootId::new(8),
        session: 6,
        nonce: [9; 32],
    }
}

fn transcript<T>(use_it: impl FnOnce(Transcript<'_>) -> T) -> T {
    let secret = Secret::new(b"0123456789abcdef").unwrap();
    let hello = hello().encode();
    let challenge = challenge().encode();
    use_it(Transcript { secret: Some(&secret), hello: &hello, challenge: &challenge, binding: &[] })
}

#[test]
fn handshake_golden_bytes() {
    let nonce = "07".repeat(32);
    let zeros = "00".repeat(28);
    let pinned = format!(
        "5350494e50454552 0100 0200 02 01 0000 02010000000000000000000000000000
         0300000000000000 0400000000000000 0500000000000000 0600000000000000 {nonce} {zeros} fd99251d"
    );
    assert_eq!(hex(&hello().encode()), without_whitespace(&pinned));
    assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));

    let nonce = "09".repeat(32);
    let pinned = format!(
        "5350494e50454552 0100 0200 0100 00 01 02010000000000000000000000000000
         0400000000000000 0300000000000000 0800000000000000 0600000000000000 {nonce} {zeros} 5feb24d8"
    );
    assert_eq!(hex(&challenge().encode()), without_whitespace(&pinned));
    assert_eq!(Challenge::decode(&challenge().encode()), Ok(challenge()));
    let refusal = Challenge::refusing(Refusal::Cluster);
    assert_eq!(refusal.encode()[8..16], [VERSION_MIN as u8, 0, VERSION_MAX as u8, 0, 0, 0, 2, 0]);
    assert_eq!(Challenge::decode(&refusal.encode()), Ok(refusal));

    let proof = Proof { proof: transcript(|transcript| transcript.proof(HandshakeSide::Dialler)) };
    let pinned =
        "5350494e50454552 c8d2ae751bbad2385365a8cbe0f6faffcce77bc69ad7b188712cdb385bd8231f 00000000 e20bd265";
    assert_eq!(hex(&proof.encode()), without_whitespace(pinned));
    assert_eq!(Proof::decode(&proof.encode()), Ok(proof));

    let conclusion = Conclusion {
        proof: transcript(|transcript| transcript.proof(HandshakeSide::Acceptor)),
        refusal: None,
    };
    let pinned =
        "5350494e50454552 07c688273f41c8eab54a11d7d27dd5873b7955f2bdd92b272fe587d70c5a0e32 00000000 ae0dc1d4";
    assert_eq!(hex(&conclusion.encode()), without_whitespace(pinned));
    assert_eq!(Conclusion::decode(&conclusion.encode()), Ok(conclusion));
    for (number, refusal) in (1..).zip(Refusal::ALL) {
        let conclusion = Conclusion { proof: [0; 32], refusal: Some(refusal) };
        assert_eq!(conclusion.encode()[40], number, "{refusal:?}");
        assert_eq!(Conclusion::decode(&conclusion.encode()), Ok(conclusion));
    }
}

#[test]
fn frame_golden_bytes() {
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(FrameMac::Crc);
    encoder.encode(Kind::Urgent, b"ab", &mut bytes);
    encoder.encode(Kind::Urgent, b"ab", &mut bytes);
    encoder.encode(Kind::Ping, b"", &mut bytes);
    let pinned =
        "02000000 01 7425b3 6162 0dcf4e2b   02000000 01 f1fc25 6162 5f74d81f   00000000 04 d03745 7ad941ff";
    assert_eq!(hex(&bytes), without_whitespace(pinned));

    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(transcript(|transcript| transcript.frame_mac(HandshakeSide::Dialler)));
    encoder.encode(Kind::Data, b"ab", &mut bytes);
    encoder.encode(Kind::Bulk, b"", &mut bytes);
    let pinned = "02000000 02 ce74ba 6162 5ae1464581b822db5bb5368c76b5f4a5   00000000 03 bdceeb 74fb43cd7f8317cf1b9743b2606e944e";
    assert_eq!(hex(&bytes), without_whitespace(pinned));
    assert_eq!(Kind::JoinRequest as u8, 5);
    assert_eq!(Kind::JoinResponse as u8, 6);
}

#[test]
fn a_handshake_message_with_any_flipped_bit_is_invalid() {
    let hello = hello().encode();
    let challenge = challenge().encode();
    let proof = Proof { proof: [1; 32] }.encode();
    let conclusion = Conclusion { proof: [1; 32], refusal: None }.encode();
    for bit in 0..8 * hello.len() {
        let flip = |bytes: &mut [u8]| bytes[bit / 8] ^= 1 << (bit % 8);
        let mut flipped_hello = hello;
        let mut flipped_challenge = challenge;
        flip(&mut flipped_hello);
        flip(&mut flipped_challenge);
        assert!(Hello::decode(&flipped_hello).is_err() && Challenge::decode(&flipped_challenge).is_err());
        if bit < 8 * proof.len() {
            let mut flipped_proof = proof;
            let mut flipped_conclusion = conclusion;
            flip(&mut flipped_proof);
            flip(&mut flipped_conclusion);
            assert!(
                Proof::decode(&flipped_proof).is_err() && Conclusion::decode(&flipped_conclusion).is_err()
            );
        }
    }
    assert_eq!(Hello::decode(&[0; 128]), Err(InvalidHandshake("not the protocol of cluster members")));
}

#[test]
fn the_newest_common_version_is_chosen() {
    let speaks = |min, max| Hello { version_min: min, version_max: max, ..hello() }.version();
    assert_eq!(speaks(VERSION_MIN, VERSION_MAX), Some(VERSION_MAX));
    assert_eq!(speaks(0, u16::MAX), Some(VERSION_MAX));
    assert_eq!(speaks(VERSION_MAX + 1, u16::MAX), None);
    assert_eq!(speaks(0, VERSION_MIN - 1), None);
    assert_eq!(speaks(2, 1), None);
}

#[test]
fn proofs_and_keys_differ_by_secret_connection_and_direction() {
    let secrets = [*b"0123456789abcdef", *b"0123456789abcdeg"].map(|bytes| Secret::new(&bytes).unwrap());
    let connections = [(hello(), challenge()), (Hello { nonce: [1; 32], ..hello() }, challenge())];
    let mut proofs = std::collections::BTreeSet::new();
    let mut keys = std::collections::BTreeSet::new();
    for (secret, (hello, challenge)) in
        secrets.iter().flat_map(|secret| connections.iter().map(move |one| (secret, one)))
    {
        let hello = hello.encode();
        let challenge = challenge.encode();
        // Without TLS, and with two TLS connections, as if a third party were between the members.
        for binding in [&[][..], &[5; 32], &[6; 32]] {
            let transcript =
                Transcript { secret: Some(secret), hello: &hello, challenge: &challenge, binding };
            for side in [HandshakeSide::Dialler, HandshakeSide::Acceptor] {
                let proof = transcript.proof(side);
                assert!(transcript.is_proof(side, proof));
                assert!(!transcript.is_proof(side.other(), proof) && !transcript.is_proof(side, [0; 32]));
                proofs.insert(proof);
                let FrameMac::Keyed(key) = transcript.frame_mac(side) else { panic!() };
                keys.insert(key);
            }
        }
    }
    assert_eq!((proofs.len(), keys.len()), (24, 24));
    assert!(proofs.is_disjoint(&keys));
    assert_eq!(format!("{:?}", secrets[0]), "Secret");
}

fn macs() -> [FrameMac; 2] {
    [FrameMac::Crc, transcript(|transcript| transcript.frame_mac(HandshakeSide::Dialler))]
}

/// Encodes three frames. Returns the bytes, and the offset of each frame followed by the total length.
fn three_frames(mac: &FrameMac) -> (Vec<u8>, Vec<usize>) {
    let mut encoder = Encoder::new(mac.clone());
    let mut bytes = Vec::new();
    let mut starts = Vec::new();
    for (kind, payload) in [(Kind::Data, &b"first"[..]), (Kind::Urgent, b""), (Kind::Data, b"the third")] {
        starts.push(bytes.len());
        encoder.encode(kind, payload, &mut bytes);
    }
    starts.push(bytes.len());
    (bytes, starts)
}

fn decode(mac: &FrameMac, bytes: &[u8]) -> Result<Vec<Span>, FrameError> {
    let mut spans = Vec::new();
    Decoder::new(mac.clone(), ALL_KINDS, 100).decode(bytes, &mut spans).map(|_| spans)
}

#[test]
fn frames_are_decoded_from_parts_of_any_size() {
    for mac in macs() {
        let (bytes, _) = three_frames(&mac);
        for chunk in 1..=bytes.len() {
            let mut decoder = Decoder::new(mac.clone(), ALL_KINDS, 100);
            let mut waiting = Vec::new();
            let mut payloads = Vec::new();
            for chunk in bytes.chunks(chunk) {
                waiting.extend_from_slice(chunk);
                let mut spans = Vec::new();
                let decoded = decoder.decode(&waiting, &mut spans).unwrap();
                assert!(waiting.len() - decoded.taken < decoded.wanted);
                payloads.extend(spans.iter().map(|span| waiting[span.start..span.end].to_vec()));
                waiting.drain(..decoded.taken);
            }
            assert!(waiting.is_empty());
            assert_eq!(payloads, [&b"first"[..], b"", b"the third"]);
        }
    }
}

#[test]
fn decoding_ends_at_a_frame_with_any_flipped_bit() {
    for mac in macs() {
        let (bytes, starts) = three_frames(&mac);
        let whole = decode(&mac, &bytes).unwrap();
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let before = starts[1..].iter().filter(|&&end| end <= bit / 8).count();
            // The frames before the corrupt one are decoded, and the corrupt one is refused.
            let mut spans = Vec::new();
            let decoded = Decoder::new(mac.clone(), ALL_KINDS, 100).decode(&flipped, &mut spans);
            assert_eq!((spans, decoded.is_err()), (whole[..before].to_vec(), true));
        }
    }
}

/// A corrupt length must be detected from the header alone. Otherwise the reader would wait for that many
/// bytes, which could take hours on a connection that only carries heartbeats.
#[test]
fn a_header_with_any_flipped_bit_is_refused_at_once() {
    for mac in macs() {
        let mut bytes = Vec::new();
        Encoder::new(mac.clone()).encode(Kind::Data, b"", &mut bytes);
        for bit in 0..8 * HEADER_BYTES {
            let mut header = bytes[..HEADER_BYTES].to_vec();
            header[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&mac, &header), Err(FrameError::Mac));
        }
    }
}

#[test]
fn lost_repeated_moved_and_foreign_frames_are_refused() {
    for mac in macs() {
        let (bytes, starts) = three_frames(&mac);
        let frame = |n: usize| &bytes[starts[n]..starts[n + 1]];
        for order in [&[0, 2][..], &[1], &[0, 0], &[0, 2, 1], &[1, 0, 2], &[0, 1, 1], &[0, 1, 2, 0]] {
            let moved: Vec<u8> = order.iter().flat_map(|&n| frame(n)).copied().collect();
            assert_eq!(decode(&mac, &moved), Err(FrameError::Mac), "{order:?}");
        }
    }
    let (theirs, ours) = transcript(|transcript| {
        (transcript.frame_mac(HandshakeSide::Acceptor), transcript.frame_mac(HandshakeSide::Dialler))
    });
    assert_eq!(decode(&ours, &three_frames(&theirs).0), Err(FrameError::Mac), "sent back to its sender");
    assert!(decode(&ours, &three_frames(&FrameMac::Crc).0).is_err(), "without a secret");
}

#[test]
fn limits_are_checked_in_the_header() {
    let header = |length: u32, kind: u8| header_of(0, length, kind);
    let decode = |header: &[u8]| {
        let allowed = &[Kind::Data, Kind::Ping];
        Decoder::new(FrameMac::Crc, allowed, 100)
            .decode(header, &mut Vec::new())
            .map(|decoded| decoded.wanted)
    };
    assert_eq!(decode(&header(100, 2)), Ok(HEADER_BYTES + 100 + 4));
    assert_eq!(decode(&header(101, 2)), Err(FrameError::TooLarge { bytes: 101 }));
    assert_eq!(decode(&header(u32::MAX, 2)), Err(FrameError::TooLarge { bytes: u32::MAX }));
    assert_eq!(decode(&header(1, 1)), Err(FrameError::Kind), "not on this connection");
    assert_eq!(decode(&header(1, 0)), Err(FrameError::Kind));
    assert_eq!(decode(&header(1, 7)), Err(FrameError::Kind));
    assert_eq!(decode(&header(1, 4)), Err(FrameError::Ping));
    assert_eq!(decode(&header(1, 2)[..7]), Ok(HEADER_BYTES), "an incomplete header");
}
