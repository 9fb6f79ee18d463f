//! The result of a command, as text or as JSON.

use super::HttpResponse;
use crate::backup::BackupError;
use crate::error::{OperationError, Rejection, RequestError};
use serde_json::{Map, Value};
use std::fmt::Display;

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) text: String,
    fields: Map<String, Value>,
}

impl Reply {
    pub(super) fn new(status: u16, text: impl Display) -> Reply {
        Reply { status, text: text.to_string().trim_end().to_owned(), fields: Map::new() }
    }

    pub(super) fn ok(text: impl Display) -> Reply {
        Reply::new(200, text)
    }

    /// Adds a field to the JSON.
    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Reply {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    /// Changes the status code, and appends a line to the text.
    pub(super) fn conclude(self, status: u16, line: &str) -> Reply {
        Reply { status, text: format!("{}\n{line}", self.text), ..self }
    }

    pub(super) fn render(self, wants_json: bool) -> HttpResponse {
        let Reply { status, text, mut fields } = self;
        if !wants_json {
            return HttpResponse::text(status, text);
        }

        fields.insert("ok".to_owned(), (status == 200).into());
        fields.insert("message".to_owned(), text.into());
        HttpResponse { status, content_type: "application/json", body: format!("{}\n", Value::Object(fields)) }
    }
}

impl From<Rejection> for Reply {
    fn from(rejection: Rejection) -> Reply {
        Reply::new(409, rejection)
    }
}

impl From<RequestError> for Reply {
    fn from(error: RequestError) -> Reply {
        Reply::new(503, error)
    }
}

impl From<OperationError> for Reply {
    fn from(error: OperationError) -> Reply {
        match error {
            OperationError::Rejected(rejection) => rejection.into(),
            error => Reply::new(503, error),
        }
    }
}

impl From<BackupError> for Reply {
    fn from(error: BackupError) -> Reply {
        match error {
            BackupError::Cluster(error) => error.into(),
            error => Reply::new(409, error),
        }
    }
}
