//! Errors as `{code, cause, help}`, and the only mapping from gRPC statuses to these errors.
//!
//! Where an equivalent error exists, `code` matches the command line's code, and the more specific `reason` matches the
//! gRPC reason. `applied` is `no`, or `unknown` for a write that may have been applied.

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use holdfast_proto::v1::Reason;
use holdfast_report::schema;
use serde_json::Value;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::answer;
use crate::api::status::cause_of;
use crate::monitoring::load::Tally;
use crate::request::counters::Counters;
use crate::web::guard::Refused;

pub(super) type Result<T> = std::result::Result<T, Error>;

const TRY_ELSEWHERE: &str = "try again, here or at another node";
const CHECK_REQUEST: &str = "correct the request; /v1/openapi.json describes it";

/// Why a request failed or was refused.
#[derive(Debug)]
pub(crate) struct Error(Box<Parts>);

#[derive(Debug)]
struct Parts {
    status: StatusCode,
    headers: HeaderMap,
    reason: Reason,
    body: Value,
    /// The error's label in the refusal metrics. `None` if the error is a normal answer or was already counted.
    label: Option<Reason>,
}

impl Error {
    /// Creates an error which tells the client that its request changed nothing.
    pub(super) fn new(
        status: StatusCode,
        (code, reason): (&str, Reason),
        cause: String,
        help: &str,
    ) -> Error {
        let mut body = schema::error(code, Some(&cause), Some(help));
        (body["reason"], body["applied"]) = (reason.as_str_name().into(), "no".into());
        Error(Box::new(Parts { status, headers: HeaderMap::new(), reason, body, label: None }))
    }

    /// An error for a request that is invalid regardless of the state.
    pub(super) fn malformed(
        status: StatusCode,
        reason: Reason,
        cause: String,
        help: impl AsRef<str>,
    ) -> Error {
        Error::new(status, ("bad-request", reason), cause, help.as_ref()).counted(reason)
    }

    pub(super) fn bad_request(cause: String, help: impl AsRef<str>) -> Error {
        Error::malformed(StatusCode::BAD_REQUEST, Reason::BadRequest, cause, help)
    }

    pub(super) fn absent(cause: String, help: &str) -> Error {
        Error::new(StatusCode::NOT_FOUND, ("absent", Reason::Absent), cause, help)
    }

    pub(super) fn not_ready(reason: Reason, cause: String) -> Error {
        Error::unavailable(("not-ready", reason), cause, TRY_ELSEWHERE)
    }

    pub(super) fn overloaded(cause: String) -> Error {
        Error::unavailable(("overloaded", Reason::Overloaded), cause, TRY_ELSEWHERE)
            .counted(Reason::Overloaded)
    }

    pub(super) fn unavailable(names: (&str, Reason), cause: String, help: &str) -> Error {
        Error::new(StatusCode::SERVICE_UNAVAILABLE, names, cause, help).header(RETRY_AFTER, "1")
    }

    /// An error for a situation that should be impossible.
    pub(super) fn bug(cause: String) -> Error {
        let help = "please report this with the request and the node's log";
        Error::new(StatusCode::INTERNAL_SERVER_ERROR, ("bug", Reason::Bug), cause, help)
            .field("applied", "unknown".into())
    }

    pub(super) fn outcome_unknown(cause: String) -> Error {
        let (status, code, help) = translate(Reason::OutcomeUnknown, Code::Unknown);
        Error::new(status, (code, Reason::OutcomeUnknown), cause, help)
            .field("applied", "unknown".into())
    }

    /// Turns a 503 error's "nothing was applied" into "outcome unknown". Use it after a request's first write.
    pub(super) fn after_a_write(self) -> Error {
        if self.0.status != StatusCode::SERVICE_UNAVAILABLE {
            return self;
        }
        Error::outcome_unknown(self.cause().to_owned())
    }

    /// Adds or replaces a member of the JSON object.
    pub(super) fn field(mut self, name: &str, value: Value) -> Error {
        self.0.body[name] = value;
        self
    }

    pub(super) fn header(mut self, name: HeaderName, value: &str) -> Error {
        self.0.headers.insert(name, HeaderValue::from_str(value).expect("it is visible ASCII"));
        self
    }

    /// Counts this error as a refusal in the metrics.
    pub(super) fn counted(mut self, label: Reason) -> Error {
        self.0.label = Some(label);
        self
    }

    pub(super) fn count(&self, counters: &Counters, tally: &Tally) {
        if let Some(label) = self.0.label {
            counters.refused(label.as_str_name());
        }
        // An absent value and a failed condition are answers.
        if !matches!(self.0.status, StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED) {
            tally.refused();
        }
    }

    pub(super) fn reason(&self) -> Reason {
        self.0.reason
    }

    pub(super) fn cause(&self) -> &str {
        self.0.body["cause"].as_str().unwrap_or_default()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let Parts { status, headers, body, .. } = *self.0;
        let mut response = answer::line(&body);
        *response.status_mut() = status;
        response.headers_mut().extend(headers);
        response
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Error {
        let Refused { code, reason, cause, help } = refused;
        Error::new(Refused::STATUS, (code, reason), cause, &help)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        let (info, message) = (status.get_details_error_info(), cause_of(&status));
        let Some(info) = info else {
            return match status.code() == Code::Cancelled {
                true => Error::bad_request(message.to_owned(), "send the request again"),
                false => Error::bug(message.to_owned()),
            };
        };
        let Some(reason) = Reason::from_str_name(&info.reason) else {
            return Error::bug(format!("{} is not a known reason: {message}", info.reason));
        };
        let (status, code, help) = translate(reason, status.code());
        let cause = match reason == Reason::TlsRequired {
            true => "this cluster is secured, and refuses plain text",
            false => message,
        };
        let applied = info.metadata.get("applied").map_or("unknown", String::as_str);
        let error = match status {
            StatusCode::SERVICE_UNAVAILABLE => {
                Error::unavailable((code, reason), cause.into(), help)
            }
            StatusCode::UNAUTHORIZED => Error::new(status, (code, reason), cause.into(), help)
                .header(WWW_AUTHENTICATE, "Bearer"),
            _ => Error::new(status, (code, reason), cause.into(), help),
        };
        error.field("applied", applied.into())
    }
}

/// The HTTP status, code and help for a gRPC reason.
fn translate(reason: Reason, code: Code) -> (StatusCode, &'static str, &'static str) {
    let (status, code, help) = match (reason, code) {
        (Reason::TlsRequired, _) => (
            401,
            "unauthenticated",
            "use https and a token; holdfast clients add NAME --format curl writes a configuration",
        ),
        (Reason::Unauthenticated | Reason::CredentialRemoved, _) => (
            401,
            "unauthenticated",
            "send Authorization: Bearer TOKEN; holdfast clients add NAME --format curl writes a configuration",
        ),
        (_, Code::PermissionDenied) => (
            403,
            "forbidden",
            "check the namespace, and use a credential with the right role; holdfast clients list shows them",
        ),
        (Reason::OutcomeUnknown, _) => (
            504,
            "outcome-unknown",
            "repeat the request with the same Idempotency-Key; without a key, read first to see whether it was applied",
        ),
        (Reason::NoLeader, _) => {
            (503, "no-quorum", "try another node; /v1/status says what is wrong")
        }
        (Reason::Overloaded, _) => (503, "overloaded", TRY_ELSEWHERE),
        (Reason::UpgradePending, _) => {
            (503, "not-ready", "upgrade all nodes; an older one cannot apply this write")
        }
        (_, Code::Unavailable) => (503, "not-ready", TRY_ELSEWHERE),
        (Reason::QuotaFull, _) => (507, "quota-full", "delete data; see holdfast help quota-full"),
        (Reason::DiskFull, _) => (507, "disk-full", "free disk space; see holdfast help disk-full"),
        (Reason::BeingRemoved, _) => {
            (409, "refused", "wait until /v1/namespaces no longer lists it")
        }
        (Reason::KeyReused, _) => (422, "key-reused", "use a new Idempotency-Key for each request"),
        (Reason::TooManyKeys, _) => (
            429,
            "limit-reached",
            "wait for keys to expire after an hour, or send the request without an Idempotency-Key",
        ),
        (Reason::LockLost, _) => (409, "stale-fence", "stop the work, and take the lock again"),
        (Reason::LeaseLost, _) => (
            409,
            "lease-lost",
            "stop the work, and take the lock again; if you send an Idempotency-Key, use a new one",
        ),
        (Reason::TransactionTooLarge | Reason::ValueTooLarge, _) => {
            (413, "bad-request", "send fewer or smaller values")
        }
        (Reason::NotANumber | Reason::NumberTooLarge, _) => {
            (409, "refused", "replace or delete the value that the step adds to")
        }
        (Reason::AnswerTooLarge, _) => (400, "bad-request", "ask for fewer items with limit"),
        (_, Code::ResourceExhausted) => (429, "limit-reached", "try again later"),
        (_, Code::InvalidArgument) => (400, "bad-request", CHECK_REQUEST),
        _ => (409, "refused", "follow the cause, or try again later"),
    };
    (StatusCode::from_u16(status).expect("it has three digits"), code, help)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tonic_types::ErrorDetails;

    use super::*;
    use crate::api::status::advised;

    fn translated(code: Code, reason: &str, applied: &str) -> (u16, Value) {
        let metadata = [("applied".to_owned(), applied.to_owned())];
        let details = ErrorDetails::with_error_info(reason, "holdfast", metadata);
        let build = |message: &str| Status::with_error_details(code, message, details);
        let Error(parts) = advised("what", "wait; then retry", build).into();
        (parts.status.as_u16(), parts.body)
    }

    // guarantee: http-matches-openapi, three-outcomes
    #[test]
    fn only_an_unknown_outcome_and_a_bug_may_have_been_applied() {
        for (code, reason, applied, status, word) in [
            (Code::Unknown, "OUTCOME_UNKNOWN", "unknown", 504, "outcome-unknown"),
            (Code::Unavailable, "NO_LEADER", "no", 503, "no-quorum"),
            (Code::Unavailable, "STOPPING", "no", 503, "not-ready"),
            (Code::ResourceExhausted, "OVERLOADED", "no", 503, "overloaded"),
            (Code::ResourceExhausted, "QUOTA_FULL", "no", 507, "quota-full"),
            (Code::ResourceExhausted, "DISK_FULL", "no", 507, "disk-full"),
            (Code::ResourceExhausted, "TOO_MANY_KEYS", "no", 429, "limit-reached"),
            (Code::FailedPrecondition, "CREDENTIAL_REMOVED", "no", 401, "unauthenticated"),
            (Code::FailedPrecondition, "OTHER_SLOTS", "no", 409, "refused"),
        ] {
            let (found, body) = translated(code, reason, applied);
            assert_eq!(
                json!([found, body["code"], body["applied"]]),
                json!([status, word, applied])
            );
        }
        assert_eq!(translated(Code::Unknown, "OUTCOME_UNKNOWN", "unknown").1["cause"], "what");
        let Error(late) = Error::not_ready(Reason::Stopping, String::new()).after_a_write();
        assert_eq!((late.status.as_u16(), &late.body["applied"]), (504, &json!("unknown")));
        let Error(bug) = Status::internal("damaged").into();
        assert_eq!((bug.status.as_u16(), &bug.body["applied"]), (500, &json!("unknown")));
    }
}
