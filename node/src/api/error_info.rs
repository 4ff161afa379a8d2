//! Builds a status with an `ErrorInfo`, small enough for the header buffer of a proxy.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

const DOMAIN: &str = "holdfast";
/// nginx has 4 KiB for all headers of an answer (`grpc_buffer_size`). This leaves room for those of every answer.
const HEADER_BYTES_MAX: usize = 3584;
/// A message is cut to this length before a field is cut, because programs read the fields.
const MESSAGE_BYTES_MIN: usize = 256;
/// What the details take beside their texts, at most: the type's URL, the reason, the domain, and the framing.
const DETAILS_BYTES: usize = 128;

/// Leaves out the middle of the message, and then of the longest fields, until the headers fit.
pub(super) fn status(
    code: Code,
    reason: &str,
    mut message: String,
    mut fields: HashMap<String, String>,
) -> Status {
    if header_bytes(&message, &fields) > HEADER_BYTES_MAX {
        cut(&mut message, MESSAGE_BYTES_MIN);
    }
    while header_bytes(&message, &fields) > HEADER_BYTES_MAX
        && let Some((_, longest)) = fields.iter_mut().max_by_key(|(name, text)| (text.len(), *name))
    {
        cut(longest, longest.len() / 2);
    }
    Status::with_error_details(code, message, ErrorDetails::with_error_info(reason, DOMAIN, fields))
}

/// An upper bound. The message travels twice: percent-encoded, and with the fields in base64.
fn header_bytes(message: &str, fields: &HashMap<String, String>) -> usize {
    let escaped = message.bytes().filter(|byte| !byte.is_ascii_alphanumeric()).count();
    let fields: usize = fields.iter().map(|(name, text)| name.len() + text.len() + 8).sum();
    message.len() + 2 * escaped + (DETAILS_BYTES + message.len() + fields) * 4 / 3
}

fn cut(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        let kept = (bytes_max - "…".len()) / 2;
        text.replace_range(
            text.floor_char_boundary(kept)..text.ceil_char_boundary(text.len() - kept),
            "…",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headers_fit_and_one_name_stays_whole() {
        let name = "ж".repeat(512);
        for count in [1, 3] {
            let fields = HashMap::from_iter((0..count).map(|nth| (nth.to_string(), name.clone())));
            let status = status(
                Code::Aborted,
                "LOCK_LOST",
                format!("lock {name} is lost; ask again"),
                fields,
            );
            let mut headers = axum::http::HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            assert!(headers.values().map(|it| it.len()).sum::<usize>() <= HEADER_BYTES_MAX);
            assert!(
                status.message().starts_with("lock жж")
                    && status.message().ends_with("ж is lost; ask again")
            );
            let fields = status.get_details_error_info().unwrap().metadata;
            assert_eq!(fields.values().all(|it| *it == name), count == 1);
        }
    }
}
