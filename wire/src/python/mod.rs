//! The Python interface: the class `Wire`, and the only code that creates or reads Python objects.
//!
//! The interpreter lock is taken once per batch, in either direction.

mod arguments;
mod events;
mod json_writer;
mod replies;
mod turns;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use self::arguments::{WireError, read_headers, read_keys, read_methods, read_urls, seconds};
use self::events::{KINDS, SharedObjects};
use self::replies::{Latest, OPERATIONS, Reply, parse_reply};
use self::turns::Turns;
use crate::hub::counters::Counters;
use crate::hub::driver::{Driver, SHUTDOWN_LIMIT};
use crate::hub::event::{Event, Object};
use crate::hub::inbox::Inbox;
use crate::hub::registry::{Phase, Registry};
use crate::hub::settings::Settings;
use crate::hub::shared::{Shared, SharedRef};
use crate::net::address::{Address, Endpoint};
use crate::net::listener::{Listener, Schemes};
use crate::net::quota::Quotas;
use crate::net::source::Sources;
use crate::peers::outgoing::Config;
use crate::peers::send::Transfer;
use crate::peers::table::Peers;
use crate::peers::{links, send};
use crate::tls::config::{self, Configs, Identity, Protocols, ServerTls, Trust};
use crate::tls::pending::Handshakes;

/// See `_wire.pyi`.
#[pyclass(frozen, module = "etcd_server.transport._wire")]
struct Wire {
    shared: SharedRef,
    objects: SharedObjects,
    turns: Turns,
    listeners: Mutex<Vec<Listening>>,
}

/// A listener that accepts connections.
struct Listening {
    name: Arc<str>,
    address: Address,
    schemes: Arc<Schemes>,
    task: JoinHandle<()>,
}

#[pymethods]
impl Wire {
    #[new]
    #[pyo3(signature = (methods, *, metadata_keys = Vec::new(), connection = None, max_message_bytes = 2_097_152,
        size_advice = String::new(),
        max_header_bytes = 16_384, max_concurrent_streams = 4096, max_inbox_bytes = 268_435_456,
        stream_buffer_bytes = 4_194_304, keepalive_min_time_s = 5.0, keepalive_interval_s = 7200.0,
        keepalive_timeout_s = 20.0, header_timeout_s = 10.0, idle_http_timeout_s = 300.0,
        max_frame_bytes = 67_108_864, link_ping_s = 1.0, link_timeout_s = 5.0))]
    #[allow(clippy::too_many_arguments)] // Python passes them by keyword.
    fn new(
        py: Python<'_>,
        methods: HashMap<String, u8>,
        metadata_keys: Vec<String>,
        connection: Option<Py<PyAny>>,
        max_message_bytes: usize,
        size_advice: String,
        max_header_bytes: u32,
        max_concurrent_streams: u32,
        max_inbox_bytes: usize,
        stream_buffer_bytes: usize,
        keepalive_min_time_s: f64,
        keepalive_interval_s: f64,
        keepalive_timeout_s: f64,
        header_timeout_s: f64,
        idle_http_timeout_s: f64,
        max_frame_bytes: usize,
        link_ping_s: f64,
        link_timeout_s: f64,
    ) -> PyResult<Self> {
        for (name, value) in [
            ("max_message_bytes", max_message_bytes),
            ("max_header_bytes", max_header_bytes as usize),
            ("max_concurrent_streams", max_concurrent_streams as usize),
            ("max_inbox_bytes", max_inbox_bytes),
            ("stream_buffer_bytes", stream_buffer_bytes),
        ] {
            if value == 0 || value > 1 << 40 {
                return Err(WireError::new_err(format!("{name} is {value}: expected a positive number")));
            }
        }
        if max_frame_bytes == 0 || max_frame_bytes >= 1 << 32 {
            let text = format!("max_frame_bytes is {max_frame_bytes}: expected 1 to 4294967295");
            return Err(WireError::new_err(text));
        }
        if link_ping_s <= 0.0 || link_timeout_s <= link_ping_s {
            let text = format!(
                "link_ping_s is {link_ping_s} and link_timeout_s {link_timeout_s}: expected seconds, the latter more"
            );
            return Err(WireError::new_err(text));
        }
        let settings = Settings {
            max_message_bytes,
            size_advice,
            max_header_bytes,
            max_concurrent_streams,
            max_inbox_bytes,
            stream_buffer_bytes,
            keepalive_min_time: seconds("keepalive_min_time_s", keepalive_min_time_s)?,
            keepalive_interval: seconds("keepalive_interval_s", keepalive_interval_s)?,
            keepalive_timeout: seconds("keepalive_timeout_s", keepalive_timeout_s)?,
            header_timeout: seconds("header_timeout_s", header_timeout_s)?,
            idle_http_timeout: seconds("idle_http_timeout_s", idle_http_timeout_s)?,
            max_frame_bytes,
            link_ping: seconds("link_ping_s", link_ping_s)?,
            link_timeout: seconds("link_timeout_s", link_timeout_s)?,
        };
        let driver = Driver::start().map_err(|error| {
            WireError::new_err(format!("the thread of the wire cannot be started: {error}"))
        })?;
        let methods = read_methods(&methods)?;
        let intern = |text: &String| PyString::intern(py, text).unbind();
        Ok(Wire {
            objects: SharedObjects {
                paths: methods.paths.iter().map(intern).collect(),
                keys: metadata_keys.iter().map(intern).collect(),
                connection,
            },
            shared: Arc::new(Shared {
                inbox: Inbox::new(settings.max_inbox_bytes),
                settings,
                methods,
                metadata_keys: read_keys(&metadata_keys)?,
                registry: Registry::default(),
                counters: Counters::default(),
                quotas: Quotas::default(),
                peers: Peers::default(),
                sources: Sources::default(),
                tls: Configs::default(),
                handshakes: Handshakes::default(),
                waiting_resets: Arc::default(),
            }),
            turns: Turns::new(driver),
            listeners: Mutex::new(Vec::new()),
        })
    }

    #[pyo3(signature = (name, *, certificate, key, ca = None, crl = None, allowed_common_names = Vec::new(),
        allowed_hostnames = Vec::new(), check_address = false, min_version = String::new(),
        max_version = String::new(), cipher_suites = Vec::new()))]
    #[allow(clippy::too_many_arguments)] // Python passes them by keyword.
    fn configure_tls(
        &self,
        name: &str,
        certificate: Vec<u8>,
        key: Vec<u8>,
        ca: Option<Vec<u8>>,
        crl: Option<Vec<u8>>,
        allowed_common_names: Vec<String>,
        allowed_hostnames: Vec<String>,
        check_address: bool,
        min_version: String,
        max_version: String,
        cipher_suites: Vec<String>,
    ) -> PyResult<()> {
        let identity = Identity { certificate, key };
        let trust = Trust { ca, crl, allowed_common_names, allowed_hostnames, server_name: None };
        let protocols = Protocols { min_version, max_version, cipher_suites };
        let config = config::server(&identity, trust, &protocols).map_err(WireError::new_err)?;
        self.shared.tls.set_server(name, ServerTls { config: Arc::new(config), check_address });
        Ok(())
    }

    #[pyo3(signature = (*, certificate = None, key = None, ca = None, crl = None, server_name = None,
        allowed_common_names = Vec::new(), allowed_hostnames = Vec::new(),
        min_version = String::new(), max_version = String::new(), cipher_suites = Vec::new()))]
    #[allow(clippy::too_many_arguments)] // Python passes them by keyword.
    fn configure_client_tls(
        &self,
        certificate: Option<Vec<u8>>,
        key: Option<Vec<u8>>,
        ca: Option<Vec<u8>>,
        crl: Option<Vec<u8>>,
        server_name: Option<String>,
        allowed_common_names: Vec<String>,
        allowed_hostnames: Vec<String>,
        min_version: String,
        max_version: String,
        cipher_suites: Vec<String>,
    ) -> PyResult<()> {
        let identity = certificate.zip(key).map(|(certificate, key)| Identity { certificate, key });
        let trust = Trust { ca, crl, allowed_common_names, allowed_hostnames, server_name };
        let protocols = Protocols { min_version, max_version, cipher_suites };
        let config = config::client(identity.as_ref(), trust, &protocols).map_err(WireError::new_err)?;
        self.shared.tls.set_client(config);
        Ok(())
    }

    fn limit_connections(&self, listeners: Vec<String>, most: usize) {
        self.shared.quotas.set(listeners, most);
    }

    fn connections_left(&self, listener: &str) -> Option<usize> {
        self.shared.quotas.left(listener)
    }

    #[pyo3(signature = (url, name, tls = None))]
    fn listen(&self, py: Python<'_>, url: &str, name: &str, tls: Option<&str>) -> PyResult<String> {
        let endpoint = Endpoint::parse(url).map_err(WireError::new_err)?;
        let tls: Option<Arc<str>> = if endpoint.is_tls {
            let known = tls.filter(|tls| self.shared.tls.server(tls).is_some());
            let known = known.ok_or_else(|| {
                WireError::new_err(format!("cannot listen on TLS for {url}: no certificate"))
            })?;
            Some(Arc::from(known))
        } else {
            None
        };
        let runtime = self.runtime()?;
        py.detach(|| {
            let mut listeners = self.listeners.lock().unwrap_or_else(PoisonError::into_inner);
            let same = listeners.iter().find(|open| *open.name == *name && open.address == endpoint.address);
            if same.is_some_and(|open| open.schemes.add(tls.clone())) {
                return Ok(endpoint.url());
            }
            let _context = runtime.enter();
            let (listener, bound) =
                Listener::open(&endpoint).map_err(|error| format!("cannot listen on {url}: {error}"))?;
            let (name, schemes) = (Arc::<str>::from(name), Arc::<Schemes>::default());
            schemes.add(tls);
            let serving = listener.run(Arc::clone(&self.shared), Arc::clone(&name), Arc::clone(&schemes));
            listeners.push(Listening {
                name,
                address: bound.address.clone(),
                schemes,
                task: runtime.spawn(serving),
            });
            Ok(bound.url())
        })
        .map_err(|text: String| WireError::new_err(text))
    }

    #[pyo3(signature = (timeout_s, max, defer = false))]
    fn poll<'py>(
        &self,
        py: Python<'py>,
        timeout_s: f64,
        max: usize,
        defer: bool,
    ) -> PyResult<Bound<'py, PyList>> {
        let timeout = seconds("timeout_s", timeout_s)?;
        if max == 0 {
            return Err(PyValueError::new_err("max is 0: expected a positive number"));
        }
        let taken = py.detach(|| self.turns.take(&self.shared, timeout, max, defer));
        let list = PyList::empty(py);
        for event in taken.events {
            list.append(self.objects.event(py, event)?)?;
        }
        Ok(list)
    }

    fn send(&self, replies: &Bound<'_, PyList>) -> PyResult<()> {
        let mut commands = Vec::with_capacity(replies.len());
        let mut frames = Vec::new();
        let mut latest = Latest::default();
        for reply in replies.iter() {
            match parse_reply(&reply, self.shared.settings.max_frame_bytes, &mut latest)? {
                Reply::Command(id, command) => commands.push((id, command)),
                Reply::Frame(link, frame) => frames.push((link, frame)),
            }
        }
        // Keep the interpreter lock: taking it again would cost more than this work.
        self.turns.send(&self.shared, commands, frames);
        Ok(())
    }

    fn connect_from(&self, urls: Vec<String>) {
        let endpoints = urls.iter().filter_map(|url| Endpoint::parse(url).ok());
        self.shared.sources.set_own(endpoints.map(|endpoint| endpoint.address).collect());
    }

    #[pyo3(signature = (link, urls, headers, queue_bytes = 67_108_864))]
    fn open_link(
        &self,
        link: u64,
        urls: Vec<String>,
        headers: Vec<(String, String)>,
        queue_bytes: usize,
    ) -> PyResult<()> {
        if queue_bytes == 0 {
            return Err(WireError::new_err("queue_bytes is 0: expected a positive number"));
        }
        let (urls, headers) = (read_urls(&urls)?, read_headers(headers)?);
        let runtime = self.runtime()?;
        links::open(&self.shared, &runtime, link, Config { urls, headers }, queue_bytes);
        Ok(())
    }

    fn close_link(&self, link: u64) {
        self.shared.peers.close(link, Instant::now() + self.shared.settings.link_timeout);
    }

    fn link_statistics<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let dict = PyDict::new(py);
        for (number, line) in self.shared.peers.statistics() {
            let round_trip_s = line.round_trip.map(|time| time.as_secs_f64());
            let tuple = (
                line.is_up,
                line.sent_bytes,
                line.received_bytes,
                line.dropped_frames,
                line.failures,
                round_trip_s,
            );
            dict.set_item(number, tuple)?;
        }
        Ok(dict)
    }

    fn send_file(
        &self,
        id: u64,
        urls: Vec<String>,
        path: PathBuf,
        headers: Vec<(String, String)>,
    ) -> PyResult<()> {
        let transfer = Transfer { urls: read_urls(&urls)?, path, headers: read_headers(headers)? };
        if !send::start(&self.shared, &self.runtime()?, id, transfer) {
            return Err(WireError::new_err(format!("a file of id {id} is being sent already")));
        }
        Ok(())
    }

    fn post(&self, object: Object) {
        self.shared.inbox.push_all(&mut vec![Event::Posted(object)]);
    }

    fn statistics<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        use std::sync::atomic::Ordering::Relaxed;
        let counters = &self.shared.counters;
        let dict = PyDict::new(py);
        dict.set_item("connections_total", counters.connections_total.load(Relaxed))?;
        dict.set_item("connections_open", counters.connections_open.load(Relaxed))?;
        dict.set_item("streams_open", counters.streams_open.load(Relaxed))?;
        dict.set_item("bytes_received_total", counters.bytes_received_total.load(Relaxed))?;
        dict.set_item("bytes_sent_total", counters.bytes_sent_total.load(Relaxed))?;
        dict.set_item("requests_refused_total", counters.requests_refused_total.load(Relaxed))?;
        dict.set_item("streams_reset_total", counters.streams_reset_total.load(Relaxed))?;
        dict.set_item("goaways_sent_total", counters.goaways_sent_total.load(Relaxed))?;
        dict.set_item("connections_refused_total", counters.connections_refused_total.load(Relaxed))?;
        dict.set_item("connections_shed_total", counters.connections_shed_total.load(Relaxed))?;
        dict.set_item("handshakes_refused_total", counters.handshakes_refused_total.load(Relaxed))?;
        dict.set_item("inbox_events", self.shared.inbox.len())?;
        Ok(dict)
    }

    fn stop_accepting(&self, py: Python<'_>) {
        py.detach(|| self.drain());
    }

    fn close(&self, py: Python<'_>, grace_s: f64) -> PyResult<()> {
        let grace = seconds("grace_s", grace_s)?;
        py.detach(|| {
            let deadline = Instant::now() + grace;
            self.drain();
            let registry = &self.shared.registry;
            registry.advance(Phase::Closing);
            self.shared.peers.close_all(deadline);
            let grace = deadline.saturating_duration_since(Instant::now());
            if !registry.wait_empty(grace) {
                registry.advance(Phase::Ending);
                registry.wait_empty(SHUTDOWN_LIMIT);
            }
            self.turns.driver.stop();
        });
        Ok(())
    }
}

impl Wire {
    fn runtime(&self) -> PyResult<Handle> {
        self.turns.driver.handle().ok_or_else(|| WireError::new_err("the wire has been closed"))
    }

    /// Closes the listeners, then lets all connections finish their open requests.
    fn drain(&self) {
        self.turns.driver.give_back();
        let listeners = std::mem::take(&mut *self.listeners.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(runtime) = self.turns.driver.handle() {
            listeners.iter().for_each(|listener| listener.task.abort());
            for listener in listeners {
                // The task was aborted, so its error is expected.
                let _ = runtime.block_on(listener.task);
            }
        }
        self.shared.registry.advance(Phase::Draining);
    }
}

/// The module `etcd_server.transport._wire`.
#[pymodule]
fn _wire(module: &Bound<'_, PyModule>) -> PyResult<()> {
    for (name, value) in KINDS.into_iter().chain(OPERATIONS).chain([("ONE", 1), ("MANY", 2)]) {
        module.add(name, value)?;
    }
    module.add("WireError", module.py().get_type::<WireError>())?;
    module.add_class::<json_writer::JsonWriter>()?;
    module.add_class::<Wire>()
}
