//! Adds the server's status and code to the error of a request.
//!
//! `object_store` 0.14 keeps them in a private type (`client/retry.rs`), and shows them only as text. It runs the HTTP client in the
//! task of its caller. So the client leaves them in a variable of that task, where requests of other tasks cannot replace them.

use std::cell::Cell;

use object_store::Error;

use super::Refusal;
use super::busy::error_code;

tokio::task_local! {
    static LAST_REFUSAL: Cell<Option<Refusal>>;
}

/// A request that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: Error,
    pub(super) refusal: Option<Refusal>,
}

impl Failure {
    pub(super) fn has_code(&self, code: &str) -> bool {
        self.refusal.as_ref().is_some_and(|refusal| refusal.code == code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { error, refusal: None }
    }
}

/// Runs a request. Its error gets the refusal of the last try.
pub(super) async fn with_refusal<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    let request = async { request.await.map_err(|error| Failure { error, refusal: LAST_REFUSAL.with(Cell::take) }) };
    LAST_REFUSAL.scope(Cell::new(None), request).await
}

/// Notes the status and the body that a try has got; `None` if no answer came.
pub(super) fn note(answer: Option<(u16, &[u8])>) {
    let refusal = answer.filter(|(status, _)| *status >= 400).map(|(status, body)| {
        let code = error_code(&String::from_utf8_lossy(body)).unwrap_or_default().into();
        Refusal { status, code }
    });
    // A caller that ignores the error has no such variable.
    _ = LAST_REFUSAL.try_with(|last| last.set(refusal));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails after these tries, and lets other tasks run between them.
    async fn refusal_after(tries: Vec<Option<(u16, &'static str)>>) -> Option<(u16, String)> {
        let request = async {
            for answer in tries {
                note(answer.map(|(status, body)| (status, body.as_bytes())));
                tokio::task::yield_now().await;
            }
            Err::<(), _>(Error::Generic { store: "test", source: "403 Forbidden".into() })
        };
        with_refusal(request).await.expect_err("a failure").refusal.map(|refusal| (refusal.status, refusal.code))
    }

    #[test]
    fn each_request_gets_the_refusal_of_its_own_last_try() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let cold = "<Error><Code>BlobArchived</Code></Error>";
        let cases = [
            (vec![Some((500, "")), Some((409, cold))], Some((409, "BlobArchived".into()))),
            (vec![Some((403, ""))], Some((403, String::new()))),
            (vec![Some((409, cold)), None], None),
            (vec![Some((403, "")), Some((200, cold))], None),
        ];

        for (task, expected) in cases.map(|(tries, expected)| (runtime.spawn(refusal_after(tries)), expected)) {
            assert_eq!(runtime.block_on(task).expect("no panic"), expected);
        }
    }
}
