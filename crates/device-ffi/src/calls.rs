//! The calls of the ABI: reads their JSON, runs them on the crate `device`, and writes the replies.

use std::collections::BTreeMap;

use anchorhold_device::build::{Build, check_request, stored_map};
use anchorhold_device::{
    Cache, Call, Downloaded, Engine, EngineConfig, EngineStatus, Fallback, MAX_AGE_MS_DEFAULT,
    Reply, StoreCall, StoreReply, Timestamp, frame,
};
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The header of a request. Each call reads some of its fields.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Header {
    call: String,
    now_ms: u64,
    request: Option<Box<RawValue>>,
    response: Option<Box<RawValue>>,
    feature_map: Option<v1::FeatureMap>,
    reason: Option<String>,
    fallback: Option<String>,
    anchor_id: Option<String>,
    max_age_ms: Option<u64>,
    version: u64,
    map_bytes_max: Option<u64>,
    has_store: bool,
    is_local: bool,
    keys: Option<Vec<String>>,
    found: bool,
    failed: bool,
    clears: Option<u64>,
    anchor: Option<v1::Anchor>,
    is_own: bool,
    width: usize,
    step: f64,
    size: [usize; 2],
}

/// The header of a reply. Each call sets some of its fields.
#[derive(Default, Serialize)]
struct Answer<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<f64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stop: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lack: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    news: u64,
    clears: u64,
    may_reach_node: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    damage: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lack: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    held: Option<Saved>,
}

#[derive(Default, Serialize)]
struct Saved {
    version: u64,
    keys: Vec<String>,
    anchors: Vec<v1::Anchor>,
    /// The ids of those whose maps are held.
    mapped: Vec<String>,
    /// By id and alias.
    states: BTreeMap<String, &'static str>,
}

pub(crate) struct Device {
    engine: Engine,
    build: Option<Build>,
}

impl Default for Device {
    fn default() -> Self {
        Self { engine: Engine::new(EngineConfig::default()), build: None }
    }
}

impl Device {
    pub(crate) fn call(&mut self, message: &[u8]) -> Result<Vec<u8>, Failure> {
        let parts = message
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        let (header, raw) = parts.ok_or_else(|| FieldError::invalid("header", "is truncated"))?;
        let header =
            std::str::from_utf8(header).map_err(|error| FieldError::invalid("header", error))?;
        let header: Header =
            serde_json::from_str(header).map_err(|error| FieldError::invalid("header", error))?;
        self.run(header, raw)
    }

    fn run(&mut self, header: Header, raw: &[u8]) -> Result<Vec<u8>, Failure> {
        let (now, request) = (Timestamp(header.now_ms), header.request.as_deref());
        if now.0 == 0
            && !["extract", "build_step", "add_map", "save", "shrink"]
                .contains(&header.call.as_str())
        {
            return Err(FieldError::missing("nowMs").into());
        }
        let answer = match header.call.as_str() {
            "localize" => self.localize(&header, raw)?,
            "extract" => {
                let observation =
                    frame::without_image(with_pixels(read("request", request)?, raw))?;
                Answer { response: write(&observation), ..Answer::default() }
            }
            "build_step" => self.build_step(header)?,
            "shrink" => {
                let pixels = frame::shrink(raw, header.width, header.step, header.size)?;
                return Ok(message_of(&Answer::default(), &pixels));
            }
            "open" => {
                self.engine = Engine::new(config_of(&header));
                Answer::default()
            }
            "sync" => return Ok(store_call(self.engine.begin_sync())),
            "resume_sync" => {
                return Ok(store_call(self.engine.resume_sync(store_reply(header, raw), now)));
            }
            "status" => return Ok(self.status(header.version)),
            "hold" => {
                let anchor = header.anchor.ok_or_else(|| FieldError::missing("anchor"))?;
                let map = header.feature_map.ok_or_else(|| FieldError::missing("featureMap"))?;
                self.engine.hold((anchor, map.content), header.is_own, header.clears, now)?;
                Answer::default()
            }
            "load" => {
                self.engine.cache =
                    Cache::load(raw, header.max_age_ms.unwrap_or(MAX_AGE_MS_DEFAULT), now);
                return Ok(self.save(0));
            }
            "save" => return Ok(self.save(header.version)),
            "add_map" => Answer { key: self.engine.cache.add_map(raw)?, ..Answer::default() },
            "drop_map" => {
                self.engine.drop_map(header.anchor_id.as_deref(), now);
                Answer::default()
            }
            "download" => {
                let query = request.map(|_| read("request", request)).transpose()?;
                self.engine.begin_download(query, header.clears, now)?;
                self.next_call()
            }
            "resume" => return self.resume(&header),
            _ => return Err(FieldError::invalid("call", "is unknown to this library").into()),
        };
        Ok(message_of(&answer, &[]))
    }

    fn localize(&mut self, header: &Header, pixels: &[u8]) -> Result<Answer<'static>, FieldError> {
        let mut request: v1::LocalizeRequest = read("request", header.request.as_deref())?;
        request.observation = request.observation.map(|it| with_pixels(it, pixels));
        let fallback = match header.fallback.as_deref() {
            None | Some("never") => Fallback::Never,
            Some("if_maps_lack") => Fallback::IfMapsLack,
            Some("always") => Fallback::Always,
            Some(_) => {
                return Err(FieldError::invalid(
                    "fallback",
                    "must be never, if_maps_lack or always",
                ));
            }
        };
        let response = self.engine.cache.localize(request, fallback, Timestamp(header.now_ms))?;
        let (response, lack) = (response.as_ref().and_then(write), self.engine.lack());
        Ok(Answer { response, lack, ..Answer::default() })
    }

    fn build_step(&mut self, header: Header) -> Result<Answer<'static>, Failure> {
        let mut build = match (header.request.as_deref(), self.build.take()) {
            (None, Some(build)) => build,
            (request, _) => {
                let stored = header.feature_map.as_ref().map(stored_map).transpose()?;
                Build::new(check_request(&read("request", request)?)?, stored)?
            }
        };
        let built = build.step()?;
        let mut answer = Answer { progress: Some(build.progress()), ..Answer::default() };
        match built {
            Some(built) => answer.response = write(&build.respond(built, None)?),
            None => self.build = Some(build),
        }
        Ok(answer)
    }

    /// The index follows, unless the caller has this version.
    fn save(&self, saved_version: u64) -> Vec<u8> {
        match self.held(saved_version) {
            Some(saved) => message_of(&saved, &self.engine.cache.save()),
            None => message_of(&Answer::default(), &[]),
        }
    }

    fn status(&mut self, known_version: u64) -> Vec<u8> {
        let EngineStatus { news, clears, may_reach_node, damage, .. } = self.engine.status();
        let (held, lack) = (self.held(known_version), self.engine.lack());
        message_of(&Status { news, clears, may_reach_node, damage, lack, held }, &[])
    }

    /// `None` if the caller has this version.
    fn held(&self, known_version: u64) -> Option<Saved> {
        let version = self.engine.cache.version();
        if version == known_version {
            return None;
        }
        let keys = self.engine.cache.map_keys().into_iter().collect();
        let mut saved = Saved { version, keys, ..Saved::default() };
        for (name, state) in self.engine.cache.map_states() {
            saved.states.insert(name, state.as_str());
        }
        for (anchor, has_map) in self.engine.cache.anchors() {
            saved.mapped.extend(has_map.then(|| anchor.id.clone()));
            saved.anchors.push(anchor);
        }
        Some(saved)
    }

    fn resume(&mut self, header: &Header) -> Result<Vec<u8>, Failure> {
        let (now, response) = (Timestamp(header.now_ms), header.response.as_deref());
        if let Some(reason) = &header.reason {
            let reason =
                (!reason.is_empty()).then(|| Reason::from_wire(reason).unwrap_or(Reason::Internal));
            let goes_on = self.engine.failed(reason, now);
            let answer =
                if goes_on { self.next_call() } else { Answer { stop: true, ..Answer::default() } };
            return Ok(message_of(&answer, &[]));
        }
        let reply = match self.engine.download().next_call() {
            Some(Call::BatchGetAnchors(_)) => Reply::BatchGetAnchors(read("response", response)?),
            Some(Call::Locate(_)) => Reply::Locate(read("response", response)?),
            Some(Call::ListAnchors(_)) => Reply::ListAnchors(read("response", response)?),
            Some(Call::GetFeatureMap(_)) => Reply::GetFeatureMap(read("response", response)?),
            // A sign-out has ended the download.
            None => return Ok(message_of(&self.next_call(), &[])),
        };
        let (key, content) = self.engine.accept(reply, now).unzip();
        Ok(message_of(&Answer { key, ..self.next_call() }, &content.unwrap_or_default()))
    }

    fn next_call(&self) -> Answer<'static> {
        let (method, request) = match self.engine.download().next_call() {
            Some(Call::BatchGetAnchors(it)) => ("AnchorService/BatchGetAnchors", write(it)),
            Some(Call::Locate(it)) => ("LocateService/Locate", write(it)),
            Some(Call::ListAnchors(it)) => ("AnchorService/ListAnchors", write(it)),
            Some(Call::GetFeatureMap(it)) => ("AnchorService/GetFeatureMap", write(it)),
            None => {
                let error = self.engine.download().failure().map(error_of);
                let response = report_of(&self.engine.download().report(&self.engine.cache));
                return Answer { progress: Some(1.0), response, error, ..Answer::default() };
            }
        };
        let progress = Some(self.engine.download().progress());
        Answer { method: Some(method), request, progress, ..Answer::default() }
    }
}

fn config_of(header: &Header) -> EngineConfig {
    let mut config = EngineConfig::default();
    config.max_age_ms = header.max_age_ms.unwrap_or(config.max_age_ms);
    config.map_bytes_max = header.map_bytes_max.unwrap_or(config.map_bytes_max);
    (config.has_store, config.is_local) = (header.has_store, header.is_local);
    config
}

fn store_call(call: Option<StoreCall>) -> Vec<u8> {
    let (method, key, value) = match call {
        Some(StoreCall::Keys) => (Some("keys"), None, None),
        Some(StoreCall::Get(key)) => (Some("get"), Some(key), None),
        Some(StoreCall::Put(key, value)) => (Some("put"), Some(key), Some(value)),
        Some(StoreCall::Delete(key)) => (Some("delete"), Some(key), None),
        None => (None, None, None),
    };
    message_of(&Answer { method, key, ..Answer::default() }, &value.unwrap_or_default())
}

fn store_reply(header: Header, value: &[u8]) -> StoreReply {
    match header.keys {
        _ if header.failed => StoreReply::Failed,
        Some(keys) => StoreReply::Keys(keys),
        None if header.found => StoreReply::Value(value.to_vec()),
        None => StoreReply::Done,
    }
}

fn report_of(report: &Downloaded) -> Option<Box<RawValue>> {
    write(&json!({
        "mapped": report.mapped,
        "leftOut": report.left_out,
        "missing": report.missing,
        "evicted": report.evicted,
        "truncated": report.truncated,
    }))
}

/// The reply for an error.
pub(crate) fn failed(failure: &Failure) -> Vec<u8> {
    message_of(&Answer { error: Some(error_of(failure)), ..Answer::default() }, &[])
}

/// As a node writes it in JSON.
fn error_of(failure: &Failure) -> Value {
    let violations = serde_json::Map::from_iter(
        failure.violations.iter().map(|(field, problem)| (field.clone(), json!(problem))),
    );
    let code = anchorhold_proto::text::snake_case(&format!("{:?}", failure.reason.code()));
    json!({
        "code": code.trim_start_matches('_'),
        "reason": failure.reason.as_str(),
        "message": failure.message,
        "retry": "never",
        "outcome": "final",
        "violations": violations,
    })
}

fn with_pixels(observation: v1::Observation, pixels: &[u8]) -> v1::Observation {
    if pixels.is_empty() {
        return observation;
    }
    v1::Observation { pixels: pixels.to_vec().into(), ..observation }
}

fn read<T: DeserializeOwned>(field: &str, text: Option<&RawValue>) -> Result<T, FieldError> {
    let text = text.ok_or_else(|| FieldError::missing(field))?;
    serde_json::from_str(text.get()).map_err(|error| FieldError::invalid(field, error))
}

fn write(message: &impl Serialize) -> Option<Box<RawValue>> {
    serde_json::value::to_raw_value(message).ok()
}

fn message_of(header: &impl Serialize, raw: &[u8]) -> Vec<u8> {
    let header = serde_json::to_vec(header).unwrap_or_default();
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes()[..], &header, raw].concat()
}
