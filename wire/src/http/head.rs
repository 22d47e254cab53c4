//! The head of a plain HTTP request, as it waits for Python.

use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;

/// Method, target and headers, copied into one allocation.
///
/// The parsed request refers to the read buffer of its connection. If it were kept, each request would need a new
/// buffer, and Python's thread would have to free that and each part.
pub struct Head {
    /// Method, target, then each name and its value. A line feed ends each, because none can contain one.
    lines: String,
}

impl Head {
    /// HTTP/2's `:authority` becomes the header `host`. Bytes of a value that are not UTF-8 are replaced.
    /// `content-length` is left out: the body has its length, and the other headers of a client rarely change.
    pub fn new(parts: &Parts) -> Self {
        const USUAL_BYTES: usize = 256;
        let mut lines = String::with_capacity(USUAL_BYTES);
        let mut add = |line: &str| lines.extend([line, "\n"]);
        add(parts.method.as_str());
        match parts.uri.path_and_query() {
            Some(target) => add(target.as_str()),
            None => add(&parts.uri.to_string()),
        }
        for (name, value) in parts.headers.iter().filter(|(name, _)| *name != CONTENT_LENGTH) {
            add(name.as_str());
            add(&String::from_utf8_lossy(value.as_bytes()));
        }
        if let Some(authority) = parts.uri.authority()
            && !parts.headers.contains_key(HOST)
        {
            add(HOST.as_str());
            add(authority.as_str());
        }
        Head { lines }
    }

    /// The method, the target, and the lines of the headers, which [`header_pairs`] splits.
    pub fn fields(&self) -> (&str, &str, &str) {
        let (method, rest) = self.lines.split_once('\n').unwrap_or_default();
        let (target, headers) = rest.split_once('\n').unwrap_or_default();
        (method, target, headers)
    }

    /// The memory that it holds.
    pub fn size_bytes(&self) -> usize {
        self.lines.capacity()
    }
}

/// The headers in the lines of a [`Head`], as (name in lower case, value).
pub fn header_pairs(lines: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut lines = lines.split_terminator('\n');
    std::iter::from_fn(move || lines.next().zip(lines.next()))
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, Request};

    use super::*;

    #[test]
    fn empty_repeated_and_invalid_values_keep_their_names() {
        let request = Request::put("http://a:1/b?c")
            .header("X", HeaderValue::from_bytes(b"\xff").unwrap())
            .header("Content-Length", "0")
            .header("X", "")
            .body(());
        let head = Head::new(&request.unwrap().into_parts().0);
        let (method, target, headers) = head.fields();
        assert_eq!((method, target), ("PUT", "/b?c"));
        assert_eq!(
            header_pairs(headers).collect::<Vec<_>>(),
            [("x", "\u{fffd}"), ("x", ""), ("host", "a:1")]
        );
    }

    #[test]
    fn the_last_value_may_be_empty() {
        let head = Head::new(&Request::get("/").header("x", "").body(()).unwrap().into_parts().0);
        assert_eq!(header_pairs(head.fields().2).collect::<Vec<_>>(), [("x", "")]);
    }
}
