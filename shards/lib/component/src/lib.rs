//! A small Rembus component.
//!
//! ```no_run
//! use queen_component::{Component, Since};
//! use serde_json::json;
//!
//! # fn main() -> Result<(), queen_component::Error> {
//! let server = Component::connect("ws://localhost:6632/server")?;
//! server.expose("add", |args| match args {
//!     [x, y] => Ok(json!(x.as_i64().unwrap_or(0) + y.as_i64().unwrap_or(0))),
//!     _ => Err("add takes two numbers".into()),
//! })?;
//! let client = Component::connect("ws://localhost:6632/client")?;
//! client.subscribe("news", Since::Now, |args| println!("{args:?}"))?;
//! assert_eq!(client.call("add", &[json!(3), json!(4)])?, json!(7));
//! # Ok(())
//! # }
//! ```
//!
//! Each component has a thread that reads its link. Methods and subscribers run on it, one after the other, so they must
//! not call the same component. When the link ends, so does the component: [`Error::Closed`]. Links are not encrypted.
//!
//! Doubles arrive bit for bit. What a [`Value`] cannot hold, such as bytes or an integer beyond 64 bits, is
//! `{"$cbor": …}` with the CBOR in base64, in both directions.

mod session;
mod values;

use std::{
    collections::HashMap,
    env, fmt,
    io::{self, Read, Write},
    net::TcpStream,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_rembus::frame::{self, Flags, Frame, FrameId, Publication, Status};
use serde_json::Value;

pub use self::session::{Event, Refused, Session};
use self::values::{arguments, item, list_item, value_of};

/// How long a broker may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The broker's address if neither the URL nor `REMBUS_BASE_URL` has one.
const DEFAULT_URL: &str = "ws://127.0.0.1:8338";

/// Why a component could not do something.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An address is no URL of a broker.
    #[error("{0:?} is not the URL of a broker: write ws://host:port/name")]
    Url(String),
    /// The broker cannot be reached. With the kind `InvalidInput`, an argument is nested too deeply to be sent.
    #[error("cannot reach the broker: {0}")]
    Io(#[from] io::Error),
    /// The broker accepts no link.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The link has ended.
    #[error("the link to the broker has ended")]
    Closed,
    /// There was no answer within 10 s.
    #[error("the broker has not answered within 10 s")]
    TimedOut,
    /// The broker, or the component that was called, has answered with an error.
    #[error("status {status}: {data}")]
    Status {
        /// The status, such as 42 for a method that nobody has.
        status: u8,
        /// What came with it.
        data: Value,
    },
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Since {
    /// From now on, while the component is connected.
    Now,
    /// Durable: also delivers what was published while the component was disconnected. The component needs a name.
    Missed,
}

/// How a publication is delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Quality {
    /// At most once.
    #[default]
    AtMostOnce,
    /// At least once: [`Component::publish`] returns when the broker has it.
    AtLeastOnce,
}

type Method = Box<dyn FnMut(&[Value]) -> Result<Value, String> + Send>;
type Subscriber = Box<dyn FnMut(&[Value]) + Send>;

/// A connection to a broker. Dropping it closes the connection.
pub struct Component {
    link: Arc<Link>,
}

struct Link {
    stream: TcpStream,
    session: Mutex<Session>,
    last_id: AtomicU64,
    /// The threads that wait for a response or an ack, by the id of their frame.
    waiting: Mutex<HashMap<FrameId, Sender<Answer>>>,
    methods: Mutex<HashMap<String, Method>>,
    subscribers: Mutex<HashMap<String, Subscriber>>,
    is_closed: AtomicBool,
}

/// A response: its status and data.
type Answer = (Status, Value);

impl fmt::Debug for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Component").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Component {
    /// Connects to a broker: `ws://host:port/name`. Without a name, the component is anonymous. What is missing comes
    /// from the environment variable `REMBUS_BASE_URL`, so that a name alone will do, too.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn connect(url: &str) -> Result<Self, Error> {
        let base = env::var("REMBUS_BASE_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
        let url = if url.contains("://") { url.to_owned() } else { format!("{}/{url}", base.trim_end_matches('/')) };
        let rest = url.strip_prefix("ws://").ok_or_else(|| Error::Url(url.clone()))?;
        let (host, name) = rest.split_once('/').unwrap_or((rest, ""));
        let stream = TcpStream::connect(host)?;
        stream.set_nodelay(true)?;
        let mut session = Session::default();
        let mut out = Vec::new();
        session.open(host, &mut out);
        (&stream).write_all(&out)?;
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let link = Arc::new(Link {
            stream: stream.try_clone()?,
            session: Mutex::new(session),
            last_id: AtomicU64::new(started.as_nanos() as u64),
            waiting: Mutex::default(),
            methods: Mutex::default(),
            subscribers: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });
        let reader = Arc::clone(&link);
        thread::Builder::new().name("rembus".into()).spawn(move || reader.read())?;
        let component = Self { link };
        if name.is_empty() {
            component.command("__config__", "reactive", &[("status", &[0xf5])])?;
        } else {
            component.link.ask(|id| frame::identity(id, name, None))?;
        }
        Ok(component)
    }

    /// Calls a method on any component that exposes it, and returns its result.
    ///
    /// # Errors
    ///
    /// [`Error::Status`] if nobody has the method, or if it has failed.
    pub fn call(&self, method: &str, args: &[Value]) -> Result<Value, Error> {
        let args = list_item(args)?;
        self.link.ask(|id| frame::call(id, method, &args))
    }

    /// Publishes arguments to everybody who subscribes to a topic.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn publish(&self, topic: &str, args: &[Value], quality: Quality) -> Result<(), Error> {
        let args = list_item(args)?;
        match quality {
            Quality::AtMostOnce => {
                let flags = Flags::default();
                self.link.send(&frame::publication(&Publication { id: None, flags, topic, args: &args }))
            }
            Quality::AtLeastOnce => {
                let flags = Flags(Flags::ACKED);
                let publication = |id| frame::publication(&Publication { id: Some(id), flags, topic, args: &args });
                self.link.ask(publication).map(drop)
            }
        }
    }

    /// Makes a method available. An error is sent to the caller as text.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn expose(
        &self,
        method: &str,
        run: impl FnMut(&[Value]) -> Result<Value, String> + Send + 'static,
    ) -> Result<(), Error> {
        lock(&self.link.methods).insert(method.to_owned(), Box::new(run));
        self.command(method, "expose", &[])
    }

    /// Stops exposing a method.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn unexpose(&self, method: &str) -> Result<(), Error> {
        lock(&self.link.methods).remove(method);
        self.command(method, "unexpose", &[])
    }

    /// Subscribes to a topic. `on` is called with the arguments of each publication.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn subscribe(&self, topic: &str, since: Since, on: impl FnMut(&[Value]) + Send + 'static) -> Result<(), Error> {
        let ns = match since {
            Since::Now => 0.0_f64,
            Since::Missed => f64::INFINITY,
        };
        let mut msg_from = vec![0xfb];
        msg_from.extend_from_slice(&ns.to_be_bytes());
        lock(&self.link.subscribers).insert(topic.to_owned(), Box::new(on));
        self.command(topic, "subscribe", &[("msg_from", &msg_from)])?;
        self.command("__config__", "reactive", &[("status", &[0xf5])])
    }

    /// Unsubscribes from a topic.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn unsubscribe(&self, topic: &str) -> Result<(), Error> {
        lock(&self.link.subscribers).remove(topic);
        self.command(topic, "unsubscribe", &[])
    }

    /// Makes a topic private: only [authorized](Self::authorize) components may use it. This method and the following
    /// ones are for administrators.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn private_topic(&self, topic: &str) -> Result<(), Error> {
        self.command(topic, "private_topic", &[])
    }

    /// Opens a topic to everybody.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn public_topic(&self, topic: &str) -> Result<(), Error> {
        self.command(topic, "public_topic", &[])
    }

    /// Lets a component use a private topic.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn authorize(&self, component: &str, topic: &str) -> Result<(), Error> {
        self.command(topic, "authorize", &[("cid", &text(component))])
    }

    /// Withdraws a component's right to use a private topic.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn unauthorize(&self, component: &str, topic: &str) -> Result<(), Error> {
        self.command(topic, "unauthorize", &[("cid", &text(component))])
    }

    /// Sends an administrator's command that needs no topic, such as `broker_config`, `save_config` or `shutdown`.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn administer(&self, command: &str) -> Result<Value, Error> {
        self.link.ask(|id| frame::command(id, "__config__", &[("cmd", &text(command))]))
    }

    fn command(&self, topic: &str, command: &str, members: &[(&str, &[u8])]) -> Result<(), Error> {
        let command = text(command);
        let all: Vec<_> = [("cmd", &command[..])].into_iter().chain(members.iter().copied()).collect();
        self.link.ask(|id| frame::command(id, topic, &all)).map(drop)
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        self.link.close();
    }
}

/// A text as CBOR.
fn text(text: &str) -> Vec<u8> {
    let mut item = Vec::new();
    queen_rembus::cbor::append_text(text, &mut item);
    item
}

impl Link {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        let _closed_or_gone = self.stream.shutdown(std::net::Shutdown::Both);
        // Dropping the senders wakes the threads that wait.
        lock(&self.waiting).clear();
    }

    fn send(&self, frame: &[u8]) -> Result<(), Error> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        let mut session = lock(&self.session);
        let mut out = Vec::with_capacity(frame.len() + 16);
        session.send(frame, &mut out);
        // With the session locked, frames are written whole.
        Ok((&self.stream).write_all(&out)?)
    }

    /// Sends a frame with a new id, and waits for its response or ack.
    fn ask(&self, frame: impl FnOnce(FrameId) -> Vec<u8>) -> Result<Value, Error> {
        let id = FrameId(self.last_id.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let (sender, receiver): (_, Receiver<Answer>) = channel();
        lock(&self.waiting).insert(id, sender);
        let sent = self.send(&frame(id));
        let answer = sent.and_then(|()| {
            receiver
                .recv_timeout(TIMEOUT)
                .map_err(|_| if self.is_closed.load(Ordering::Acquire) { Error::Closed } else { Error::TimedOut })
        });
        lock(&self.waiting).remove(&id);
        match answer? {
            (Status::OK, data) => Ok(data),
            (Status(status), data) => Err(Error::Status { status, data }),
        }
    }

    /// Reads the link until it ends.
    fn read(&self) {
        let mut buffer = vec![0; 64 << 10];
        // The reader has a session of its own, so that it never waits for a writer.
        let mut session = Session::default();
        while let Ok(read @ 1..) = (&self.stream).read(&mut buffer) {
            let mut answers = Vec::new();
            let mut is_over = false;
            let received = session.receive(&buffer[..read], &mut |event| match event {
                Event::Frame(frame) => answers.extend(self.take(frame)),
                Event::Ping(payload) => {
                    let mut out = Vec::new();
                    lock(&self.session).pong(payload, &mut out);
                    is_over |= (&self.stream).write_all(&out).is_err();
                }
                Event::Pong => {}
                Event::Closed => is_over = true,
            });
            let is_sent = answers.iter().all(|answer| self.send(answer).is_ok());
            if received.is_err() || is_over || !is_sent {
                break;
            }
        }
        self.close();
    }

    /// Handles a frame. Returns the response or ack to send, if any.
    fn take(&self, message: &[u8]) -> Option<Vec<u8>> {
        match Frame::read(message).ok()? {
            Frame::Response { id, status, data } => {
                let data = data.map_or(Value::Null, value_of);
                self.answer(id, (status, data));
            }
            Frame::Ack(id) => self.answer(id, (Status::OK, Value::Null)),
            Frame::Call { id, topic, args, .. } => {
                let mut methods = lock(&self.methods);
                let Some(method) = methods.get_mut(topic) else {
                    return Some(frame::text_response(id, Status::UNKNOWN_METHOD, topic));
                };
                let result =
                    method(&arguments(args)).and_then(|result| item(&result).map_err(|error| error.to_string()));
                return Some(match result {
                    Ok(result) => frame::response(id, Status::OK, &result),
                    Err(error) => frame::text_response(id, Status::FAILED, &error),
                });
            }
            Frame::Publication(Publication { id, flags, topic, args }) => {
                if let Some(subscriber) = lock(&self.subscribers).get_mut(topic) {
                    subscriber(&arguments(args));
                }
                return id.filter(|_| flags.is_acked()).map(frame::ack);
            }
            // The broker announces other peers' topics. This component has no use for them.
            Frame::Command { id, .. } => return Some(frame::response(id, Status::OK, &[])),
            _ => {}
        }
        None
    }

    fn answer(&self, id: FrameId, answer: Answer) {
        if let Some(sender) = lock(&self.waiting).remove(&id) {
            let _given_up = sender.send(answer);
        }
    }
}
