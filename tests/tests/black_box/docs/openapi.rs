//! Generates `docs/openapi.json` from the protos.

use expect_test::expect_file;
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::root;
use super::schema::{comment, field_comment, full_name, methods, path, types};

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn schema_of_kind(kind: &Kind) -> Value {
    let typed = |kind: &str, format: &str| json!({ "type": kind, "format": format });
    match kind {
        Kind::Double => typed("number", "double"),
        Kind::Float => typed("number", "float"),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => typed("integer", "int32"),
        Kind::Uint32 | Kind::Fixed32 => typed("integer", "int64"),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => typed("string", "int64"),
        Kind::Uint64 | Kind::Fixed64 => typed("string", "uint64"),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::String => json!({ "type": "string" }),
        Kind::Bytes => typed("string", "byte"),
        Kind::Message(_) | Kind::Enum(_) => match full_name(kind) {
            "google.protobuf.Timestamp" => typed("string", "date-time"),
            "google.protobuf.Duration" => {
                json!({ "type": "string", "pattern": r"^-?\d+(\.\d+)?s$" })
            }
            "google.protobuf.FieldMask" => {
                let paths = json!({ "type": "array", "items": { "type": "string" } });
                json!({ "type": "object", "properties": { "paths": paths } })
            }
            name => {
                assert!(name.starts_with("anchorhold."), "{name} has no schema");
                reference(name)
            }
        },
    }
}

fn schema_of_field(field: &FieldDescriptor) -> Value {
    let kind = field.kind();
    let mut schema = match kind.as_message().filter(|_| field.is_map()) {
        Some(entry) => {
            let values = schema_of_kind(&entry.map_entry_value_field().kind());
            json!({ "type": "object", "additionalProperties": values })
        }
        None if field.is_list() => json!({ "type": "array", "items": schema_of_kind(&kind) }),
        None => schema_of_kind(&kind),
    };
    schema["description"] = field_comment(field).into();
    schema
}

fn schema_of_type(kind: &Kind) -> Value {
    if let Some(values) = kind.as_enum() {
        let names = Vec::from_iter(values.values().map(|value| value.name().to_owned()));
        let description = comment(&values.parent_file(), values.path());
        return json!({ "type": "string", "description": description, "enum": names });
    }
    let message = kind.as_message().unwrap();
    let fields = message.fields().map(|it| (it.json_name().to_owned(), schema_of_field(&it)));
    let description = comment(&message.parent_file(), message.path());
    json!({ "type": "object", "description": description, "properties": Map::from_iter(fields) })
}

fn operation(method: &MethodDescriptor) -> Value {
    let content = |name: &str| json!({ "application/json": { "schema": reference(name) } });
    json!({ "post": {
        "operationId": method.name(),
        "tags": [method.parent_service().name()],
        "description": comment(&method.parent_file(), method.path()),
        "parameters": [{ "$ref": "#/components/parameters/timeout" }],
        "requestBody": { "required": true, "content": content(method.input().full_name()) },
        "responses": {
            "200": { "description": "Success.", "content": content(method.output().full_name()) },
            "default": { "description": "An error.", "content": content("Error") },
        },
    }})
}

fn error_schema() -> Value {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let texts = |description: &str| json!({ "type": "object", "additionalProperties": { "type": "string" }, "description": description });
    json!({ "type": "object", "properties": {
        "code": text("The gRPC code in lower case, such as `not_found`."),
        "message": text("For people. May change."),
        "reason": text("The stable reason, such as ANCHOR_NOT_FOUND. Listed in docs/reference/errors.md."),
        "retry": text("Whether and where to send the request again. Listed in docs/apps/json.md."),
        "retryAfterMs": { "type": "integer", "description": "The shortest pause before a retry." },
        "outcome": text("Whether a write was applied. Listed in docs/apps/json.md."),
        "metadata": texts("Facts for programs. The keys belong to the reason."),
        "violations": texts("What is wrong with each invalid field, by its path."),
        "details": { "type": "array", "items": { "type": "object" }, "description": "Connect's error details." },
    }})
}

#[test]
fn the_openapi_file_describes_every_unary_call() {
    let unary = Vec::from_iter(methods().into_iter().filter(|it| !it.is_server_streaming()));
    let schemas =
        types(&unary).into_iter().map(|it| (full_name(&it).to_owned(), schema_of_type(&it)));
    let schemas = schemas.chain([("Error".to_owned(), error_schema())]);
    let description = format!("The unary calls of the JSON API. {}", super::GENERATED);
    let document = json!({
        "openapi": "3.1.0",
        "info": { "title": "Anchorhold", "version": "v1", "description": description },
        "servers": [{ "url": "http://127.0.0.1:6480" }],
        "security": [{ "bearer": [] }],
        "paths": Map::from_iter(unary.iter().map(|method| (path(method), operation(method)))),
        "components": {
            "securitySchemes": { "bearer": { "type": "http", "scheme": "bearer" } },
            "parameters": { "timeout": {
                "name": "connect-timeout-ms", "in": "header", "schema": { "type": "integer" },
            }},
            "schemas": Map::from_iter(schemas),
        },
    });
    expect_file![root().join("docs/openapi.json")].assert_eq(&format!("{document:#}\n"));
}
