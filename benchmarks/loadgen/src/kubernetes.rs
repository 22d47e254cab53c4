//! The requests of Kubernetes' API server: it creates and updates objects by their mod_revision, lists them in
//! pages at one revision, and watches them (k8s.io/apiserver, pkg/storage/etcd3/store.go).

use std::time::{Duration, Instant};

use crate::driver::Driver;
use crate::http2::{Handler, Output, Status};
use crate::options::Options;
use crate::proto::{self, Fields, Value};
use crate::report::Report;
use crate::unary::value;

const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Tokens of watch streams; those of clients begin at 0.
const WATCH_TOKEN: usize = 1 << 32;
/// Objects in a page of a list, as `kubectl get` requests them.
const PAGE_OBJECTS: i64 = 500;
/// A list of all objects begins with one of so many requests.
const REQUESTS_PER_LIST: u64 = 5_000;

/// What a client waits for.
enum Step {
    /// The write of the object with this number.
    Write(u64),
    /// A page of a list; `revision` is 0 before the first one. `from`: the first key, empty after the last page.
    List { from: Vec<u8>, revision: i64 },
}

struct Client {
    step: Step,
    started: Instant,
    writes: u64,
}

/// Each client writes its own objects in turn. Each watcher watches one namespace.
struct Mix<'a> {
    options: &'a Options,
    report: Report,
    value: Vec<u8>,
    clients: Vec<Client>,
    mod_revisions: Vec<i64>,
    next: u64,
    open: usize,
    watching: usize,
    missing_events: i64,
    deadline: Instant,
    fatal: Option<String>,
}

impl Mix<'_> {
    /// The keys of a namespace are from this one with "/" to that with "0".
    fn namespace(&self, number: u64, last: char) -> Vec<u8> {
        format!("/{}/pods/{number:05}{last}", self.options.prefix).into_bytes()
    }

    fn ask(&mut self, client: usize, output: &mut Output) {
        if self.next == self.options.total || Instant::now() >= self.deadline {
            return;
        }
        self.next += 1;
        self.open += 1;
        let clients = self.clients.len() as u64;
        let state = &mut self.clients[client];
        state.started = Instant::now();
        if !matches!(&state.step, Step::List { from, .. } if !from.is_empty()) {
            state.step = if self.next.is_multiple_of(REQUESTS_PER_LIST) {
                Step::List { from: format!("/{}/pods/", self.options.prefix).into_bytes(), revision: 0 }
            } else {
                state.writes += 1;
                Step::Write(client as u64 + (state.writes - 1) % (self.options.keys / clients) * clients)
            };
        }
        let mut request = Vec::with_capacity(self.value.len() + 256);
        match &self.clients[client].step {
            Step::Write(object) => {
                let mut key = self.namespace(object % self.options.watchers as u64, '/');
                key.extend_from_slice(format!("{object:08}").as_bytes());
                let mod_revision = self.mod_revisions[*object as usize];
                proto::compare_and_put(&mut request, &key, mod_revision, &self.value);
                if mod_revision != 0 {
                    proto::otherwise_get(&mut request, &key);
                }
                output.call(client, TXN, &request, true);
            }
            Step::List { from, revision } => {
                proto::range(&mut request, from, format!("/{}/pods0", self.options.prefix).as_bytes(), false);
                proto::number(&mut request, 3, PAGE_OBJECTS);
                proto::number(&mut request, 4, *revision);
                output.call(client, RANGE, &request, true);
            }
        }
    }

    fn watched(&mut self, body: &[u8]) {
        for field in Fields(body) {
            match field {
                (3, Value::Number(1)) => self.watching += 1,
                (4, Value::Number(1)) => self.fatal = Some("the server cancelled a watch".into()),
                (11, _) => self.missing_events -= 1,
                _ => {}
            }
        }
    }
}

impl Handler for Mix<'_> {
    fn message(&mut self, token: usize, body: &[u8], _: &mut Output) {
        if token >= WATCH_TOKEN {
            return self.watched(body);
        }
        match &mut self.clients[token].step {
            Step::Write(_) if proto::find_number(body, 2) == 0 => self.report.fault("a transaction failed"),
            Step::Write(object) => {
                self.mod_revisions[*object as usize] = proto::revision(body);
                self.missing_events += 1;
            }
            Step::List { from, revision } => {
                if *revision == 0 {
                    *revision = proto::revision(body);
                }
                *from = match Fields(body).filter(|(field, _)| *field == 2).last() {
                    Some((_, Value::Bytes(last))) if proto::find_number(body, 3) == 1 => {
                        [proto::find_bytes(last, 1), b"\0"].concat()
                    }
                    _ => Vec::new(),
                };
            }
        }
    }

    fn end(&mut self, token: usize, status: Status, output: &mut Output) {
        if token >= WATCH_TOKEN {
            self.fatal = Some(format!("a watch stream ended, code {}: {}", status.code, status.message));
            return;
        }
        self.open -= 1;
        if status.code == 0 {
            self.report.done(self.clients[token].started.elapsed());
        } else {
            self.report.failed(&status);
        }
        self.ask(token, output);
    }
}

/// Counts writes and pages. The run ends when the watchers have received the event of each write.
pub fn run(options: &Options) -> Result<Report, String> {
    if options.keys < options.clients as u64 {
        return Err(format!("--keys {}: expected at least one for each client", options.keys));
    }
    let mut driver = Driver::connect(options, options.connections)?;
    let now = Instant::now();
    let mut mix = Mix {
        options,
        report: Report::new("kubernetes"),
        value: value(options.value_size),
        clients: (0..options.clients)
            .map(|_| Client { step: Step::Write(0), started: now, writes: 0 })
            .collect(),
        mod_revisions: vec![0; options.keys as usize],
        next: 0,
        open: 0,
        watching: 0,
        missing_events: 0,
        deadline: now + options.limit,
        fatal: None,
    };
    for watcher in 0..options.watchers {
        let mut create = Vec::new();
        proto::watch_create(
            &mut create,
            &mix.namespace(watcher as u64, '/'),
            &mix.namespace(watcher as u64, '0'),
        );
        driver.output(watcher % options.connections).call(WATCH_TOKEN + watcher, WATCH, &create, false);
    }
    let idle = Duration::from_secs(30);
    driver.run(&mut mix, idle, |mix| mix.watching == options.watchers || mix.fatal.is_some())?;

    mix.report = Report::new("kubernetes");
    mix.deadline = Instant::now() + options.limit;
    for client in 0..options.clients {
        mix.ask(client, driver.output(client % options.connections));
    }
    driver.run(&mut mix, idle, |mix| (mix.open == 0 && mix.missing_events <= 0) || mix.fatal.is_some())?;
    mix.report.stop();
    mix.fatal.map_or(Ok(mix.report), Err)
}
