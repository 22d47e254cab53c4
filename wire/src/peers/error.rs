//! Why a link or a file transfer has failed.

/// One line for the log, and the code that Python decides by.
#[derive(Default)]
pub struct PeerError {
    pub text: String,
    /// The HTTP status with which the peer has refused or ended it; `None` for any other failure.
    pub status: Option<u16>,
}

impl PeerError {
    /// The peer has answered the request with an error.
    pub fn refused(url: &str, status: u16, text: &str) -> Self {
        Self { text: format!("refused by {url} with status {status}: {text}"), status: Some(status) }
    }

    /// The peer has ended a link that it had accepted.
    pub fn ended(url: &str, status: u16, text: &str) -> Self {
        Self { text: format!("ended by {url} with status {status}: {text}"), status: Some(status) }
    }
}

impl From<String> for PeerError {
    fn from(text: String) -> Self {
        Self { text, status: None }
    }
}
