//! Answers to GET requests that the wire repeats without Python, until Python says that they have changed.
//!
//! A request gets a kept answer if the body for its path is kept, and if Python has answered a request of the same
//! [`Kind`] before. So Python has decided on everything in the request that could change the answer.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::hub::command::AnswerHeaders;

/// All of a request except its method and path.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Kind(String);

impl Kind {
    /// Splits a request into its path and its kind. `header_lines`: as in [`crate::http::head::Head`].
    pub fn of<'a>(listener: &str, is_tls: bool, target: &'a str, header_lines: &str) -> (&'a str, Kind) {
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        (path, Kind([listener, if is_tls { "\ntls\n" } else { "\n\n" }, query, "\n", header_lines].concat()))
    }
}

#[derive(Default)]
struct Table {
    /// Of all answers; None: none is given.
    headers: Option<AnswerHeaders>,
    bodies: HashMap<Box<str>, Bytes>,
    size_bytes: usize,
    kinds: HashSet<Kind>,
    repeated: u64,
    is_closed: bool,
}

/// See the module documentation. A full table begins again, so that a request needs no bookkeeping.
#[derive(Default)]
pub struct KeptAnswers(Mutex<Table>);

impl KeptAnswers {
    const MAX_BYTES: usize = 8 << 20;
    const MAX_KINDS: usize = 256;
    const MAX_KIND_BYTES: usize = 1024;

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The headers and the body of the answer, whose status is 200.
    pub fn find(&self, path: &str, kind: &Kind) -> Option<(AnswerHeaders, Bytes)> {
        let mut table = self.lock();
        let body = table.bodies.get(path).filter(|_| table.kinds.contains(kind))?.clone();
        let headers = table.headers.clone()?;
        table.repeated += 1;
        Some((headers, body))
    }

    /// Keeps the body for a path, and lets requests of this kind get any kept answer.
    pub fn keep(&self, path: &str, kind: Kind, body: Bytes) {
        let mut table = self.lock();
        if table.is_closed || kind.0.len() > Self::MAX_KIND_BYTES {
            return;
        }
        if table.kinds.len() >= Self::MAX_KINDS && !table.kinds.contains(&kind) {
            table.kinds.clear();
        }
        table.kinds.insert(kind);
        table.forget(path);
        if table.size_bytes + size_bytes(path, &body) > Self::MAX_BYTES {
            table.forget_all();
        }
        table.size_bytes += size_bytes(path, &body);
        table.bodies.insert(path.into(), body);
    }

    /// Forgets the bodies of some paths, or of all, and replaces the headers, in one step.
    pub fn revise(&self, changed: Option<&[String]>, headers: AnswerHeaders) {
        let mut table = self.lock();
        match changed {
            Some(paths) => paths.iter().for_each(|path| table.forget(path)),
            None => table.forget_all(),
        }
        table.headers = Some(headers);
    }

    /// The number of answers that were repeated since the last call.
    pub fn take_repeated(&self) -> u64 {
        std::mem::take(&mut self.lock().repeated)
    }

    /// Keeps nothing from now on. Only an answer from Python tells a client that its connection ends.
    pub fn close(&self) {
        let mut table = self.lock();
        table.is_closed = true;
        table.forget_all();
    }
}

impl Table {
    fn forget(&mut self, path: &str) {
        if let Some(body) = self.bodies.remove(path) {
            self.size_bytes -= size_bytes(path, &body);
        }
    }

    fn forget_all(&mut self) {
        self.bodies.clear();
        self.size_bytes = 0;
    }
}

/// The approximate memory of an entry.
fn size_bytes(path: &str, body: &Bytes) -> usize {
    const OVERHEAD_BYTES: usize = 160;
    OVERHEAD_BYTES + path.len() + body.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn keep(kept: &KeptAnswers, target: &str, lines: &str, size: usize) {
        let (path, kind) = Kind::of("client", false, target, lines);
        kept.keep(path, kind, Bytes::from(vec![0; size]));
    }

    fn has(kept: &KeptAnswers, target: &str, lines: &str) -> bool {
        let (path, kind) = Kind::of("client", false, target, lines);
        kept.find(path, &kind).is_some()
    }

    fn with_headers() -> KeptAnswers {
        let kept = KeptAnswers::default();
        kept.revise(None, AnswerHeaders(Arc::new([])));
        kept
    }

    #[test]
    fn a_request_needs_a_kept_path_and_a_known_kind() {
        let kept = with_headers();
        keep(&kept, "/a?x", "host\nh\n", 1);
        keep(&kept, "/b", "", 1);
        assert!(has(&kept, "/a", "") && has(&kept, "/b?x", "host\nh\n"));
        assert!(!has(&kept, "/c", "") && !has(&kept, "/a?x", "") && !has(&kept, "/a?", ""));
        assert!(kept.find("/b", &Kind::of("peer", false, "/b", "").1).is_none());
        assert!(kept.find("/b", &Kind::of("client", true, "/b", "").1).is_none());
        assert_eq!((kept.take_repeated(), kept.take_repeated()), (2, 0));
    }

    #[test]
    fn changed_answers_are_forgotten() {
        let kept = with_headers();
        ["/a", "/b", "/b"].iter().for_each(|path| keep(&kept, path, "", 1));
        kept.revise(Some(&["/b".into(), "/c".into()]), AnswerHeaders(Arc::new([])));
        assert!(has(&kept, "/a", "") && !has(&kept, "/b", ""));
        assert_eq!(kept.lock().size_bytes, size_bytes("/a", &Bytes::from_static(b"1")));
        kept.close();
        keep(&kept, "/b", "", 1);
        assert!(!has(&kept, "/a", "") && !has(&kept, "/b", ""));
    }

    #[test]
    fn memory_is_bounded() {
        let kept = with_headers();
        for number in 0..1000 {
            keep(&kept, &format!("/{number}"), &format!("id\n{number}\n"), 100_000);
            let table = kept.lock();
            assert!(
                table.size_bytes <= KeptAnswers::MAX_BYTES && table.kinds.len() <= KeptAnswers::MAX_KINDS
            );
        }
        assert!(has(&kept, "/999", "id\n999\n"));
        let long = "x".repeat(KeptAnswers::MAX_KIND_BYTES);
        keep(&kept, "/long", &long, 1);
        assert!(!has(&kept, "/long", &long));
    }
}
