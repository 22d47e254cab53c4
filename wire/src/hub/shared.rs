//! The state that all connections share.

use std::sync::Arc;
use std::task::Waker;

use http::header::HeaderName;

use crate::hub::command::Command;
use crate::hub::counters::Counters;
use crate::hub::inbox::Inbox;
use crate::hub::methods::Methods;
use crate::hub::registry::Registry;
use crate::hub::settings::Settings;
use crate::net::quota::Quotas;
use crate::net::source::Sources;
use crate::peers::table::Peers;
use crate::tls::config::Configs;
use crate::tls::pending::Handshakes;

/// State that every connection uses.
pub struct Shared {
    pub settings: Settings,
    pub methods: Methods,
    pub metadata_keys: Vec<HeaderName>,
    pub inbox: Inbox,
    pub registry: Registry,
    pub counters: Counters,
    pub quotas: Quotas,
    pub peers: Peers,
    pub sources: Sources,
    pub tls: Configs,
    pub handshakes: Handshakes,
    /// Shared by the events of resets that wait for Python, so that they can be counted.
    pub waiting_resets: Arc<()>,
}

impl Shared {
    /// Ends connections that hold the most memory while a limit is exceeded.
    pub fn shed(&self) {
        self.count_shed(self.registry.shed(&self.settings));
    }

    /// Delivers commands to their connections, which the caller must wake.
    pub fn dispatch(&self, commands: Vec<(u64, Command)>) -> Vec<Waker> {
        let (ended, wakers) = self.registry.dispatch(commands, self.settings.max_answered_bytes());
        self.count_shed(ended);
        wakers
    }

    fn count_shed(&self, ended: u64) {
        if ended > 0 {
            Counters::add(&self.counters.connections_shed_total, ended);
        }
    }
}

/// A counted reference to the shared state.
pub type SharedRef = Arc<Shared>;
