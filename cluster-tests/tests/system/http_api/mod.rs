//! Tests the HTTP API (`/v1`) through curl, a shell, HAProxy, nginx and Prometheus, and with bad input.
// guarantee: http-matches-openapi, no-cross-site-access

mod bad_input;
mod budget;
mod claim_faults;
mod claim_repeats;
mod consumers;
mod crowd;
mod faults;
mod haproxy;
mod http2;
mod limiter;
mod manual;
mod many_masters;
mod proxies;
mod proxy_faults;
mod readers;
mod tools;
mod waiting;
mod web_sites;

use std::io::Write as _;
use std::net::TcpStream;

use crate::quick::http_api::{Answer, Caller, expect, roles, routes, run, shell};

impl Caller {
    /// Sends a request in plain text, and reads no answer. Dropping the connection hangs up.
    fn begin(&self, line: &str) -> anyhow::Result<TcpStream> {
        let mut stream = TcpStream::connect(&self.endpoint)?;
        stream.write_all(format!("{line} HTTP/1.1\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        Ok(stream)
    }
}
