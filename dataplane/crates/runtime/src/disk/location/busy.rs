//! Tells a busy server from one that refuses, and plans the next try. No I/O and no clock.
//!
//! `object_store` 0.14 counts its tries, which can end within 0.3 s, and it takes each 409 for an existing object.
//! So the HTTP client repeats these requests itself, with the same patience for each user of a bucket.

use std::time::Duration;

/// The pause before the second try. It doubles up to the longest one. Google allows one write a second to an object.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Parts of the codes with which a 409 tells the state of an object, such as Azure's `BlobAlreadyExists`,
/// `BlobImmutableDueToPolicy`, `BlobArchived` and `BlobBeingRehydrated`. Waiting does not change these.
const LASTING_CONFLICTS: [&str; 4] = ["Exists", "Immutable", "Archived", "Rehydrated"];

/// The code in the XML of an error. All three providers write it so.
pub(super) fn error_code(answer: &str) -> Option<&str> {
    Some(answer.split_once("<Code>")?.1.split_once("</Code>")?.0)
}

/// Whether the same request can succeed later, as after S3's `SlowDown` or `OperationAborted`.
pub(super) fn is_busy(status: u16, body: &[u8]) -> bool {
    match status {
        429 | 503 => true,
        409 => {
            let body = String::from_utf8_lossy(body);
            let code = error_code(&body).unwrap_or_default();
            !LASTING_CONFLICTS.iter().any(|part| code.contains(part))
        }
        _ => false,
    }
}

/// The pause after a busy answer, `taken` after the first try. `None` if the patience is used up.
pub(super) fn pause(taken: Duration, patience: Duration) -> Option<Duration> {
    let left = patience.checked_sub(taken).filter(|left| !left.is_zero())?;
    Some(taken.clamp(PAUSE, PAUSE_MAX).min(left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_refusal_is_repeated() {
        for (status, code, expected) in [
            (503, "SlowDown", true),
            (503, "ServerBusy", true),
            (429, "TooManyRequests", true),
            (409, "OperationAborted", true),
            (409, "ConditionalRequestConflict", true),
            (409, "BlobAlreadyExists", false),
            (409, "BlobImmutableDueToLegalHold", false),
            (409, "BlobArchived", false),
            (403, "AccessDenied", false),
        ] {
            assert_eq!(is_busy(status, format!("<Error><Code>{code}</Code></Error>").as_bytes()), expected, "{code}");
        }
    }

    #[test]
    fn the_last_try_comes_at_the_end_of_the_patience() {
        let patience = Duration::from_secs(30);
        let tries = std::iter::successors(Some(Duration::ZERO), |&taken| Some(taken + pause(taken, patience)?));
        assert_eq!((tries.clone().count(), tries.last()), (21, Some(patience)));
    }
}
