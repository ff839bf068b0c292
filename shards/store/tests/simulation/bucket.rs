//! The model of object storage, and the client through which a broker's requests reach the world.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::mpsc::Sender,
};

use bytes::Bytes;
use futures_channel::oneshot;
use queen_bucket::{Bucket, BucketError, Kept, Listing, Reply};
use queen_storage::tier::{names::ObjectExtent, owner_file};

use crate::broker::Call;

#[derive(Debug)]
pub enum Request {
    Put(String, Bytes),
    Create(String, Bytes),
    Get(String, Range<u64>),
    Delete(Vec<String>),
}

/// Each request looks only at its own field.
#[derive(Default)]
pub struct Response {
    content: Bytes,
    is_created: bool,
    kept: Vec<Kept>,
}

pub type Responder = oneshot::Sender<Result<Response, BucketError>>;

/// What the bucket has.
#[derive(Default)]
pub struct Objects {
    pub contents: BTreeMap<String, Bytes>,
    /// The names whose deletion was confirmed, whether they existed or not.
    deleted: BTreeSet<String>,
    /// The objects that have arrived after their own deletion.
    pub late: BTreeSet<String>,
    /// Whether the oracle has to look at the objects with bodies again.
    pub is_changed: bool,
}

impl Objects {
    /// Does a request. A deletion leaves the objects for which `refuses` says so.
    pub fn apply(&mut self, request: Request, mut refuses: impl FnMut() -> bool) -> Result<Response, BucketError> {
        let mut response = Response::default();
        match request {
            Request::Put(name, content) => self.put(name, content),
            Request::Create(name, _) if self.contents.contains_key(&name) => {}
            Request::Create(name, content) => {
                self.put(name, content);
                response.is_created = true;
            }
            Request::Get(name, range) => {
                let all = self.contents.get(&name).ok_or(BucketError::NotFound)?;
                response.content = all.slice(all.len().min(range.start as usize)..all.len().min(range.end as usize));
            }
            Request::Delete(names) => {
                self.is_changed = true;
                for name in names {
                    if refuses() {
                        response.kept.push(Kept { name, reason: BucketError::Unavailable("it is locked".into()) });
                    } else {
                        self.contents.remove(&name);
                        self.deleted.insert(name);
                    }
                }
            }
        }
        Ok(response)
    }

    fn put(&mut self, name: String, content: Bytes) {
        if name != owner_file::NAME {
            assert!(!self.contents.contains_key(&name), "{name} is overwritten");
            self.late.extend(self.deleted.get(&name).cloned());
            self.is_changed = true;
        }
        self.contents.insert(name, content);
    }

    /// The body at a place that a row names.
    pub fn body(&self, place: &ObjectExtent) -> Vec<u8> {
        let name = place.object.to_string();
        let content = self.contents.get(&name).unwrap_or_else(|| panic!("a row names {name}, which the bucket lacks"));
        place.body_in(0, content).unwrap_or_else(|| panic!("{name} has other bytes than a row says")).to_vec()
    }
}

#[derive(Debug)]
pub struct Client(pub Sender<Call>);

impl Client {
    fn send<T: 'static>(&self, request: Request, take: fn(Response) -> T) -> Reply<T> {
        let (responder, response) = oneshot::channel();
        self.0.send(Call::Bucket(request, responder)).expect("the process is running");
        Box::pin(async move { response.await.expect("the world keeps every request").map(take) })
    }
}

impl Bucket for Client {
    fn location(&self) -> &'static str {
        "memory"
    }

    fn put(&self, name: &str, parts: Vec<Bytes>, _: Option<u64>) -> Reply<()> {
        self.send(Request::Put(name.into(), parts.concat().into()), drop)
    }

    fn create(&self, name: &str, content: Bytes) -> Reply<bool> {
        self.send(Request::Create(name.into(), content), |response| response.is_created)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Reply<Bytes> {
        self.send(Request::Get(name.into(), range), |response| response.content)
    }

    fn delete(&self, names: Vec<String>) -> Reply<Vec<Kept>> {
        self.send(Request::Delete(names), |response| response.kept)
    }

    fn list(&self, _: &str) -> Listing<'_> {
        unreachable!("only the operator's commands list the bucket")
    }
}
