//! Percent-encodes the bytes of an HTTP/1 request's target that nginx accepts and hyper refuses, as in `?q={"a":1}`.
//!
//! hyper has no setting for this, so the bytes are changed before it reads them. To find where each request on a
//! connection begins, this module tracks the lengths of the bodies. If it meets anything that hyper might parse
//! differently, it leaves the rest of the connection unchanged.

use axum::body::Bytes;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// How many bytes of a line are kept. The lines that matter are shorter.
const MAX_LINE: usize = 64;
/// The most bytes of a target that are held back. hyper refuses a longer target.
const MAX_TARGET: usize = 64 * 1024;

/// Reads the requests of one connection.
pub(super) struct Targets {
    state: State,
    /// The start of the current line, or the part of a target that is held back.
    held: Vec<u8>,
    /// Rewritten bytes that hyper has not read yet.
    pending: Bytes,
}

/// The part of a request that the next byte belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Method,
    Target {
        in_query: bool,
    },
    /// A target, from the first byte that may need encoding. The rest of the target is held back until it is complete,
    /// because a UTF-8 character may be split between two reads.
    OddTarget {
        in_query: bool,
    },
    Line(Line),
    /// So many bytes of a body or a chunk are still to come.
    Data {
        left: u64,
        is_chunk: bool,
    },
    /// The next request cannot be found for sure, or encoding is off. All further bytes pass as they are.
    Unchanged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    Version,
    /// A header line, with what the earlier headers have said about the body.
    Header(Option<Framing>),
    ChunkSize,
    ChunkEnd,
    BodyEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    Length(u64),
    Chunked,
}

impl Targets {
    /// If `encodes` is false, all bytes pass unchanged.
    pub(super) const fn new(encodes: bool) -> Self {
        Self { state: if encodes { State::Method } else { State::Unchanged }, held: Vec::new(), pending: Bytes::new() }
    }

    /// Reads from `stream`, with the targets encoded.
    pub(super) fn poll_read(
        &mut self,
        mut stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        while self.pending.is_empty() {
            ready!(stream.as_mut().poll_read(cx, buf))?;
            let read = &buf.filled()[before..];
            let unchanged = self.pass(read);
            if unchanged == read.len() {
                return Poll::Ready(Ok(()));
            }

            self.pending = self.rewrite(&read[unchanged..]).into();
            buf.set_filled(before + unchanged);
            if unchanged > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        buf.put_slice(&self.pending.split_to(self.pending.len().min(buf.remaining())));
        Poll::Ready(Ok(()))
    }

    /// Parses `bytes` up to the first one that must be held back. Returns how many may pass unchanged.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while !rest.is_empty() && !matches!(self.state, State::OddTarget { .. }) {
            rest = &rest[self.step(rest)..];
        }
        bytes.len() - rest.len()
    }

    /// Parses `bytes` until the state changes. Returns how many it has consumed.
    fn step(&mut self, bytes: &[u8]) -> usize {
        let after = |wanted| bytes.iter().position(|byte| *byte == wanted).map(|at| at + 1);
        let next = match self.state {
            State::Method => after(b' ').map(|end| (end, State::Target { in_query: false })),
            State::Target { in_query } => bytes.iter().enumerate().find_map(|(at, byte)| match *byte {
                b' ' => Some((at + 1, State::Line(Line::Version))),
                b'?' if !in_query => Some((at + 1, State::Target { in_query: true })),
                byte if is_refused(byte, in_query) || !byte.is_ascii() => Some((at, State::OddTarget { in_query })),
                _ => None,
            }),
            State::Line(line) => {
                let end = after(b'\n');
                let length = end.unwrap_or(bytes.len()).min(MAX_LINE - self.held.len());
                self.held.extend_from_slice(&bytes[..length]);
                let Some(end) = end else { return bytes.len() };

                let next = line.next(&self.held);
                self.held.clear();
                Some((end, next.unwrap_or(State::Unchanged)))
            }
            State::Data { left, is_chunk } => Some(match left.checked_sub(bytes.len() as u64) {
                Some(left @ 1..) => (bytes.len(), State::Data { left, is_chunk }),
                Some(0) | None => (left as usize, if is_chunk { State::Line(Line::ChunkEnd) } else { State::Method }),
            }),
            State::OddTarget { .. } => Some((0, self.state)),
            State::Unchanged => None,
        };

        let Some((consumed, state)) = next else { return bytes.len() };
        self.state = state;
        consumed
    }

    /// Returns `bytes` with their targets encoded. A target that is not complete yet stays in `held`.
    fn rewrite(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut rewritten = Vec::new();
        while let State::OddTarget { in_query } = self.state {
            let end = bytes.iter().position(|byte| *byte <= b' ');
            let (target, rest) = bytes.split_at(end.unwrap_or(bytes.len()));
            self.held.extend_from_slice(target);
            if end.is_none() && self.held.len() <= MAX_TARGET {
                break;
            }

            encode(&std::mem::take(&mut self.held), in_query, &mut rewritten);
            self.state = if rest.starts_with(b" ") { State::Target { in_query } } else { State::Unchanged };

            let (unchanged, remaining) = rest.split_at(self.pass(rest));
            bytes = remaining;
            rewritten.extend_from_slice(unchanged);
        }
        rewritten
    }
}

impl Line {
    /// The state after the line that starts with `text`. `None` if the next request cannot be found for sure.
    fn next(self, text: &[u8]) -> Option<State> {
        let whole = text.strip_suffix(b"\r\n");
        Some(match (self, whole) {
            (Self::Version, Some(b"HTTP/1.1" | b"HTTP/1.0")) => State::Line(Self::Header(None)),
            (Self::Header(None) | Self::BodyEnd, Some(b"")) => State::Method,
            (Self::Header(Some(Framing::Length(left))), Some(b"")) => State::Data { left, is_chunk: false },
            (Self::Header(Some(Framing::Chunked)) | Self::ChunkEnd, Some(b"")) => State::Line(Self::ChunkSize),
            (Self::Header(framing), _) => Self::after_header(framing, text)?,
            (Self::ChunkSize, Some(size)) => match number(size, 16)? {
                0 => State::Line(Self::BodyEnd),
                left => State::Data { left, is_chunk: true },
            },
            (Self::Version | Self::ChunkSize | Self::ChunkEnd | Self::BodyEnd, _) => return None,
        })
    }

    /// The state after the header line that starts with `text`. `framing` is what earlier headers have said of the
    /// body.
    fn after_header(framing: Option<Framing>, text: &[u8]) -> Option<State> {
        let colon = match text.iter().position(|byte| *byte == b':') {
            Some(colon) => colon,
            // The header's name is longer than the kept part of the line, so it is none of the names checked below.
            None if text.len() == MAX_LINE => 0,
            None => return None,
        };
        let is = |name: &str| text[..colon].eq_ignore_ascii_case(name.as_bytes());
        let value = || Some(text.strip_suffix(b"\r\n")?[colon + 1..].trim_ascii());

        let framing = if is("content-length") {
            if framing.is_some() {
                return None;
            }
            Some(Framing::Length(number(value()?, 10)?))
        } else if is("transfer-encoding") {
            if framing.is_some() || !value()?.eq_ignore_ascii_case(b"chunked") {
                return None;
            }
            Some(Framing::Chunked)
        } else if is("upgrade") && !value()?.eq_ignore_ascii_case(b"h2c") {
            // After an upgrade, the bytes may belong to another protocol, so stop rewriting. h2c is exempt: this server
            // never grants it, and Java's client offers it with each request.
            return None;
        } else {
            framing
        };
        Some(State::Line(Self::Header(framing)))
    }
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?, radix).ok()
}

/// Whether hyper refuses this visible ASCII character.
const fn is_refused(byte: u8, in_query: bool) -> bool {
    matches!((byte, in_query), (b'<' | b'>', _) | (b'"', true) | (b'`', false))
}

/// Appends `target` to `encoded`. UTF-8 stays as it is.
fn encode(target: &[u8], mut in_query: bool, encoded: &mut Vec<u8>) {
    for chunk in target.utf8_chunks() {
        let valid = chunk.valid().bytes().map(|byte| (byte, true));
        for (byte, is_valid) in valid.chain(chunk.invalid().iter().map(|byte| (*byte, false))) {
            in_query |= byte == b'?';
            if is_valid && !is_refused(byte, in_query) {
                encoded.push(byte);
            } else {
                encoded.extend(format!("%{byte:02X}").bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::Uri;
    use std::task::Waker;

    const ODD: &str = "GET /?q=\" HTTP/1.1\r\n\r\n";
    const ENCODED: &str = "GET /?q=%22 HTTP/1.1\r\n\r\n";

    /// What hyper gets of `sent`. It is the same for every size of the reads.
    fn read(sent: &[u8]) -> Vec<u8> {
        let in_pieces_of = |size| {
            let (mut targets, mut stream, mut all, mut piece) = (Targets::new(true), sent, Vec::new(), vec![0; size]);
            loop {
                let (mut buf, mut cx) = (ReadBuf::new(&mut piece), Context::from_waker(Waker::noop()));
                assert!(matches!(targets.poll_read(Pin::new(&mut stream), &mut cx, &mut buf), Poll::Ready(Ok(()))));
                if buf.filled().is_empty() {
                    return all;
                }
                all.extend(buf.filled());
            }
        };
        let all = in_pieces_of(sent.len());
        (1..sent.len().min(100)).for_each(|size| assert_eq!(in_pieces_of(size), all, "in pieces of {size}"));
        all
    }

    #[test]
    fn exactly_the_bytes_that_hyper_refuses_in_a_target_are_encoded() {
        let request = |target: &[u8]| [b"GET ", target, b" HTTP/1.1\r\n\r\n"].concat();
        for start in ["/", "/?", "/é", "/é?"] {
            for byte in (b'!'..=b'~').chain(0x80..=0xff) {
                let target = [start.as_bytes(), &[byte]].concat();
                let encoded = format!("{start}%{byte:02X}").into_bytes();
                let expected = if Uri::try_from(&target[..]).is_ok() { &target } else { &encoded };
                assert_eq!(read(&request(&target)), request(expected), "{start} {byte:x}");
            }
        }
    }

    #[test]
    fn every_request_of_a_connection_is_found_and_no_header_or_body_is_changed() {
        let (length, long) = (ODD.len(), "x".repeat(MAX_LINE));
        for before in [
            format!("POST / HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{ODD}"),
            format!("POST / HTTP/1.1\r\ntransfer-encoding: Chunked\r\n\r\n{length:x}\r\n{ODD}\r\n1\r\n\"\r\n0\r\n\r\n"),
            format!("PUT / HTTP/1.0\r\nContent-Length:0\r\n{long}: \"\r\nA: {long} <\r\nUpgrade: h2c\r\n\r\n\r\n"),
        ] {
            assert_eq!(
                read(format!("{before}{ODD}").repeat(2).as_bytes()),
                format!("{before}{ENCODED}").repeat(2).as_bytes()
            );
        }
    }

    #[test]
    fn nothing_is_changed_after_another_protocol_or_unusual_framing() {
        let post = |rest: &str| format!("POST / HTTP/1.1\r\n{rest}");
        for before in [
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(),
            format!("GET /é{} HTTP/1.1\n\n", "x".repeat(2 * MAX_TARGET)),
            post("Upgrade: websocket\r\n\r\n"),
            post("A: b\r\n\n"),
            post("Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"),
            post("Transfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n"),
            post("Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"),
            post(&format!("Content-Length: {}9\r\n\r\n", "0".repeat(MAX_LINE))),
            post("Transfer-Encoding: chunked\r\n\r\n0;a=b\r\n\r\n"),
            post("Transfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n"),
        ] {
            let sent = before + ODD;
            assert!(read(sent.as_bytes()) == sent.as_bytes(), "{sent:.200}");
        }
    }
}
