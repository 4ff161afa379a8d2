//! Tests the HTTP API (`/v1`) through curl, a shell, HAProxy and Prometheus, and with bad input.
// guarantee: http-matches-openapi, no-cross-site-access

mod bad_input;
mod budget;
mod crowd;
mod faults;
mod haproxy;
mod http2;
mod manual;
mod tools;
mod waiting;
mod web_sites;

use crate::quick::http_api::{Answer, Caller, expect, roles, routes, run, shell};
