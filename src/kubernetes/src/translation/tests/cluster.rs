//! A [`World`] with an API server in memory, which applies the controller's writes.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};

use super::world::World;
use crate::controller::tests::Writer;
use crate::server::{Call, Event, Id, Object, ObjectKind};
use crate::tests::api_server::merge;

/// The number of rounds in which all writes must have had their effects.
const ROUNDS_MAX: usize = 10;

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) writer: Writer,
    /// The objects in the API server. An Event has the name of its Ingress.
    pub(super) objects: BTreeMap<Id, Value>,
    /// The objects that the controller has written or deleted.
    pub(super) writes: Vec<Id>,
    version: u64,
}

impl Cluster {
    pub(super) fn new(world: World) -> Cluster {
        Cluster {
            writer: Writer::new(&world.translation.settings),
            world,
            objects: BTreeMap::new(),
            writes: Vec::new(),
            version: 0,
        }
    }

    /// Creates or replaces an object, keeps its status, and counts its generations.
    pub(super) fn put(&mut self, mut object: Value) {
        let id = Object::of(&object).id;
        let old = self.objects.remove(&id).unwrap_or_default();
        let generation = old["metadata"]["generation"].as_u64().unwrap_or(0);
        let is_new = old["spec"] != object["spec"];
        self.version += 1;
        let metadata = json!({
            "generation": generation + u64::from(is_new),
            "resourceVersion": self.version.to_string(),
            "uid": format!("uid-{}", id.name),
        });
        merge(&mut object["metadata"], &metadata);
        if let (None, Some(status)) = (object.get("status"), old.get("status")) {
            object["status"] = status.clone();
        }
        self.note(Event::Changed(Box::new(Object::of(&object))));
        self.objects.insert(id, object);
    }

    pub(super) fn patch(&mut self, id: &Id, patch: &Value) {
        let mut object = self.objects[id].clone();
        merge(&mut object, patch);
        self.put(object);
    }

    pub(super) fn delete(&mut self, id: &Id) {
        assert!(self.objects.remove(id).is_some(), "{id} does not exist");
        self.note(Event::Deleted(id.clone()));
    }

    fn note(&mut self, event: Event) {
        for change in self.world.note(event) {
            self.writer
                .note(&change, &self.world.store, &self.world.translation);
        }
    }

    /// Translates and writes until nothing changes.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let world = &mut self.world;
            self.writer.dirty.extend(world.settle());
            let calls =
                self.writer
                    .calls(&world.store, &world.translation, &world.state, &world.table);
            if calls.is_empty() {
                return;
            }
            for (id, call) in calls {
                self.respond(id, &call);
            }
        }
        panic!("the writes do not end: {:?}", self.writes);
    }

    fn respond(&mut self, id: Id, call: &Call) {
        let body: Value = serde_json::from_slice(&call.body).unwrap();
        let path = self.world.store.path(&id);
        self.writes.push(id.clone());
        if id.kind == ObjectKind::Event {
            self.objects.insert(id, body);
        } else if call.method == Method::DELETE {
            let uid = &self.objects[&id]["metadata"]["uid"];
            assert_eq!((&call.path, &body["preconditions"]["uid"]), (&path, uid));
            self.delete(&id);
        } else if call.content_type == "application/apply-patch+yaml" {
            assert_eq!(call.path, path + "?fieldManager=raftgate&force=true");
            self.put(body);
        } else {
            let part = body.get("status").map_or("", |_| "/status");
            assert_eq!(call.path, path + part);
            let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
            assert_eq!(version(&body), version(&self.objects[&id]));
            self.patch(&id, &body);
        }
    }
}
