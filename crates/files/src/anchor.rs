//! One record in, an anchor out.
//!
//! The rules here hold for every format. [`Columns`] has decided which name gives which field.

mod pose;
mod signs;
mod orientation;
mod audience;
mod list;
mod sql_list;
mod tags;
mod values;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::{AccountNumber, Alias, AnchorId};
use anchorhold_proto::v1;

use crate::columns::{Columns, NAME_THEM, Role, Shape};
use crate::coverage::{Coverage, Exported};
use crate::error::{Fault, listed, quoted, shown};
use crate::findings::{Event, Findings};
use crate::geoid::Geoid;
use crate::geometry;
use crate::names::{self, Field, Rank};
use crate::number::Numbers;
use crate::options::Mapping;
use crate::value::{Record, Value, member};

/// How PostgreSQL's `COPY` and MySQL write null.
const SQL_NULL: &str = "\\N";

/// Turns the records of one file into anchors.
pub(crate) struct Anchors<'a> {
    pub(crate) columns: Columns<'a>,
    pub(crate) numbers: Numbers,
    pub(crate) findings: Findings,
    /// Whether other rows have objects under `tags`, so that `{}` is one too and no empty list.
    pub(crate) has_tag_objects: bool,
    /// For latitude and longitude, the column in which every row must name a hemisphere.
    pub(crate) hemispheres: [Option<String>; 2],
    geoid: Geoid,
    /// Of the last record.
    pub(crate) coverage: Coverage,
    /// The names and the shape of the last record, and their roles: most records repeat them.
    names: Vec<String>,
    shape: Option<Shape>,
    roles: Vec<Role>,
    /// Those of its properties that may hold a rotation.
    rotations: Vec<usize>,
    /// The line of each alias so far, by its hash.
    aliases: BTreeMap<AnchorId, u64>,
}

impl<'a> Anchors<'a> {
    pub(crate) fn new(columns: Columns<'a>, numbers: Numbers) -> Self {
        let findings = Findings::new(columns.wanted());
        let (names, roles, aliases) = (Vec::new(), Vec::new(), BTreeMap::new());
        let (coverage, rotations) = (Coverage::default(), Vec::new());
        Self {
            columns,
            numbers,
            findings,
            has_tag_objects: false,
            hemispheres: [None, None],
            geoid: Geoid::default(),
            coverage,
            names,
            shape: None,
            roles,
            rotations,
            aliases,
        }
    }

    /// The anchor of the record on this line.
    pub(crate) fn anchor(
        &mut self,
        mut record: Record<'_>,
        line: u64,
    ) -> Result<v1::Anchor, Fault> {
        let is_export =
            record.has_export_header || has_export_id(&record, self.columns.mapping.updates);
        if is_export {
            let id =
                member(&record.cells, "id").and_then(|id| id.as_str().parse::<AnchorId>().ok());
            id.inspect(|id| self.findings.note_account(id.account()));
        } else if !record.is_from_flags {
            for (_, value) in record.cells.iter_mut().filter(|(_, it)| it.as_str() == SQL_NULL) {
                *value = Value::Null;
                self.findings.has_changed_rules = true;
            }
        }
        self.read(&record, is_export, line)
    }

    fn read(
        &mut self,
        record: &Record<'_>,
        is_export: bool,
        line: u64,
    ) -> Result<v1::Anchor, Fault> {
        let mapping = self.columns.mapping;
        let geometry = record.geometry.as_ref().filter(|_| !self.columns.replaces_geometry());
        let point = geometry.map(|geometry| geometry::point(geometry, line, mapping)).transpose();
        let has_height = matches!(point, Ok(Some(point)) if point.height.is_some());
        let shape = Shape {
            geometry: record.geometry.as_ref().map(|_| has_height),
            is_export,
            is_feature: record.is_feature,
        };
        let names = record.cells.iter().map(|(name, _)| name.as_ref());
        if self.shape != Some(shape) || !names.clone().eq(&self.names) {
            if geometry.is_some() {
                self.findings.note_role(
                    "geometry",
                    Role::Field(Field::Geometry, Rank::Implied),
                    shape,
                );
            }
            self.names = names.map(str::to_owned).collect();
            self.roles = self.columns.roles(&self.names, shape, &mut self.findings)?;
            self.rotations = self.columns.rotations(&self.names, shape, &self.roles);
            self.shape = Some(shape);
            let clues = &mut self.findings.clues;
            clues.has_alias = clues.has_alias || self.columns.names_update(&self.names);
            clues.has_position = clues.has_position
                || record.geometry.is_some()
                || !self.columns.position(&self.names).is_empty();
        }
        self.coverage = Coverage::default();
        if shape.is_export && mapping.updates {
            self.coverage.exported = Some(Exported::of(record));
        }
        let mut fields = Fields {
            columns: &self.columns,
            numbers: &mut self.numbers,
            findings: &mut self.findings,
            coverage: &mut self.coverage,
            record,
            roles: &self.roles,
            line,
            is_export: shape.is_export,
            has_tag_objects: self.has_tag_objects,
            hemispheres: &self.hemispheres,
            geoid: &mut self.geoid,
            known: [None; Field::COUNT],
            properties: BTreeMap::new(),
            events: Vec::new(),
        };
        fields.sort()?;
        let alias = fields.alias()?;
        let mut anchor = fields.into_anchor(point?)?;
        mapping.renumber(&mut anchor);
        if self.coverage.orientation.is_none() {
            orientation::note_unused(record, &self.rotations, line, &mut self.findings);
        }
        let Some(alias) = alias else { return Ok(anchor) };
        match self.aliases.entry(alias.slot(AccountNumber(0))) {
            Entry::Vacant(entry) => drop(entry.insert(line)),
            Entry::Occupied(first) => {
                let (alias, first) = (quoted(alias.as_str()), first.get());
                return Err(Fault::row(format!("line {first} has the alias {alias} already")));
            }
        }
        Ok(v1::Anchor { alias: alias.to_string(), ..anchor })
    }
}

/// Whether a record has what only `export` writes: an anchor's id, an etag and a revision. An export that
/// is edited for an update may have lost one or two of these.
fn has_export_id(record: &Record<'_>, is_update: bool) -> bool {
    let cell = |name| member(&record.cells, name);
    let is_anchor_id = |id: &Value<'_>| id.as_str().parse::<AnchorId>().is_ok();
    let (has_etag, has_revision) = (cell("etag").is_some(), cell("revision").is_some());
    let has_id = || cell("id").is_some_and(is_anchor_id);
    if !is_update {
        return has_etag && has_revision && has_id();
    }
    // Other programs have etags too.
    let is_ours = |it: &Value<'_>| anchorhold_proto::etag::to_version(it.as_str().trim()).is_ok();
    names::has_etag_and_alias(record.cells.iter().map(|(name, _)| name.as_ref()))
        && (has_revision || cell("etag").is_none_or(is_ours))
        || (has_etag || has_revision) && has_id()
}

impl Mapping {
    /// Moves the ids of an anchor and of its links' targets to `account`, if that is set.
    fn renumber(&self, anchor: &mut v1::Anchor) {
        let Some(account) = self.account else { return };
        for id in anchor.links.iter_mut().map(|link| &mut link.anchor_id).chain([&mut anchor.id]) {
            if let Some((_, rest)) = id.split_once('-') {
                *id = format!("{:08x}-{rest}", account.0);
            }
        }
    }

    /// The anchor that these named values are, as if they were a row of a file.
    ///
    /// # Errors
    /// What is wrong with which field, for people.
    pub fn anchor<'a>(
        &self,
        named: impl Iterator<Item = (&'a str, serde_json::Value)>,
    ) -> Result<v1::Anchor, String> {
        let present = named.filter(|(_, value)| !value.is_null());
        let object = present.map(|(name, value)| (name.to_owned(), value)).collect();
        let json = serde_json::Value::Object(object).to_string();
        let cells = crate::value::members(&json).map_err(|error| error.to_string())?;
        let misnamed = BTreeSet::new();
        let columns = Columns::new(self, &misnamed).map_err(|error| error.to_string())?;
        let record = Record { cells, is_from_flags: true, ..Record::default() };
        Anchors::new(columns, Numbers::default()).anchor(record, 1).map_err(|fault| match fault {
            Fault::Row { problem, .. } => problem,
            Fault::File(error) => error.to_string(),
        })
    }
}

/// A value, with its name in the file.
type Cell<'r> = (&'r str, &'r Value<'r>);

/// The values of one record on their way into an anchor.
struct Fields<'r, 'a> {
    columns: &'r Columns<'a>,
    numbers: &'r mut Numbers,
    findings: &'r mut Findings,
    coverage: &'r mut Coverage,
    record: &'r Record<'r>,
    roles: &'r [Role],
    line: u64,
    is_export: bool,
    has_tag_objects: bool,
    hemispheres: &'r [Option<String>; 2],
    geoid: &'r mut Geoid,
    known: [Option<Cell<'r>>; Field::COUNT],
    properties: BTreeMap<String, String>,
    /// What is counted if the row is good.
    events: Vec<Event>,
}

impl<'r> Fields<'r, '_> {
    /// Sorts the values into fields and properties.
    fn sort(&mut self) -> Result<(), Fault> {
        for ((name, value), role) in self.record.cells.iter().zip(self.roles) {
            match *role {
                Role::Field(field, _) => self.coverage.fields[field as usize] = true,
                Role::QuaternionPart(_) => self.coverage.fields[Field::Orientation as usize] = true,
                Role::Property if value.is_absent() => self.note_empty(name),
                Role::Hemisphere(_)
                    if value.is_absent() && self.columns.property(name) == Role::Property =>
                {
                    self.note_empty(name);
                }
                Role::Property | Role::LeftOut | Role::Hemisphere(_) => {}
            }
        }
        let cells = self.record.cells.iter().zip(self.roles).filter(|((_, it), _)| !it.is_absent());
        for ((name, value), role) in cells.clone() {
            if let Role::Field(field, rank) = *role
                && rank != Rank::Given
                && !self.findings.is_meant(name)
                && let Some(is_meant) = values::is_meant_as(field, value)
            {
                // An earlier release exported no links, and a user may have added such a column.
                let is_ours = self.is_export && field != Field::Links;
                self.findings.note_meaning(name, field, is_meant || is_ours, value);
            }
        }
        for ((name, value), role) in cells {
            match *role {
                Role::LeftOut | Role::QuaternionPart(_) => {}
                Role::Hemisphere(_) => self.keep_hemisphere((name, value))?,
                Role::Property => self.add_property(name, value)?,
                Role::Field(field, _) => match self.known[field as usize].replace((name, value)) {
                    Some((first, other)) if other.as_str() != value.as_str() => {
                        let (first, name, field) = (shown(first), shown(name), field.name());
                        return Err(Fault::hinted(
                            format!("both {first} and {name} give the {field}, and they differ"),
                            format!("choose one: --column {field}={first}"),
                        ));
                    }
                    Some(_) | None => {}
                },
            }
        }
        Ok(())
    }

    /// Counts a row that becomes public because `--column` passes over its audience.
    fn audience(&mut self) -> Result<Vec<String>, Fault> {
        let hint = || "correct it; --column audience= would make all anchors public".to_owned();
        let read = self.take(Field::Audience).map(|it| audience::read(it.1, self.is_export));
        self.findings.has_changed_rules |= matches!(read, Some(Err(_)));
        let audience = read.transpose().map_err(|fault| fault.or_hint(hint))?.unwrap_or_default();
        if audience.is_empty() && self.columns.is_given(Field::Audience) {
            let is_exported_feature = self.is_export && self.record.is_feature;
            let is_dropped = self.record.cells.iter().any(|(name, value)| {
                names::is_audience(name, is_exported_feature) && audience::is_meant(value)
            });
            self.events.extend(is_dropped.then_some(Event::MadePublic));
        }
        Ok(audience)
    }

    /// The row's own tags. An object gives properties instead.
    fn tags(&mut self, (name, value): Cell<'_>) -> Result<Vec<String>, Fault> {
        let text = value.as_str();
        let is_list = matches!(value, Value::Text(_))
            && !self.has_tag_objects
            && sql_list::is_array_or_map(text);
        // In an export, a tag may look like an object.
        if !self.is_export && !is_list && self.add_members(name, value)? {
            self.events.push(Event::TagsObject);
            self.coverage.fields[Field::Tags as usize] = false;
            return Ok(Vec::new());
        }
        if !self.is_export && sql_list::is_damaged_map(text) {
            let problem = format!("the members of the map {} are unclear", quoted(text));
            return Err(self.findings.doubt(problem, "write it as JSON, as to_json(tags) does"));
        }
        self.events.extend(is_list.then_some(Event::ListOrObject));
        let is_update = self.columns.mapping.updates;
        let (tags, event) = tags::read(value, self.record, self.is_export, is_update)?;
        self.events.extend(event);
        Ok(tags)
    }

    /// Links name ids, so they hold only where ids are kept.
    fn links(&mut self) -> Result<Vec<v1::Link>, Fault> {
        let links = self.optional(Field::Links, |_, it| values::links(it.1))?.unwrap_or_default();
        if self.columns.mapping.keeps_ids || links.is_empty() {
            return Ok(links);
        }
        self.events.push(Event::LinksLeftOut);
        Ok(Vec::new())
    }

    /// With kept ids, a node leaves out what was created before its creator was erased.
    fn create_time(&self) -> Option<prost_types::Timestamp> {
        let cells = self.columns.mapping.keeps_ids.then_some(&self.record.cells)?;
        let time = member(cells, "create_time").or_else(|| member(cells, "createTime"))?;
        values::time("create_time", time, self.columns.mapping.utc_offset_s).ok()?
    }

    fn expire_time(&mut self) -> Result<Option<prost_types::Timestamp>, Fault> {
        let cell = self.known[Field::ExpireTime as usize];
        self.findings.has_changed_rules |= cell.is_some_and(|it| values::is_not_available(it.1));
        self.optional_number(Field::ExpireTime, |fields, (name, value)| {
            values::time(name, value, fields.columns.mapping.utc_offset_s)?.ok_or_else(|| {
                fields.findings.doubt(
                    format!("{} {} has no offset from UTC", shown(name), quoted(value.as_str())),
                    "add one, or give --time-zone, such as --time-zone UTC or --time-zone +09:00",
                )
            })
        })
    }

    fn into_anchor(mut self, point: Option<geometry::Point>) -> Result<v1::Anchor, Fault> {
        let mapping = self.columns.mapping;
        let id = match self.take(Field::Id) {
            Some((_, id)) => values::id(id.as_str())?,
            None if mapping.keeps_ids => return Err(Fault::row("there is no id to keep")),
            None => String::new(),
        };
        let point = match self.take(Field::Geometry) {
            Some(cell) => Some(self.point_in(cell)?),
            None => point,
        };
        point.inspect(|point| self.note_point(point));
        let mut anchor = v1::Anchor {
            id,
            pose: self.frame(point)?.map(|frame| v1::Pose { frame: Some(frame) }),
            accuracy: self.accuracy()?,
            quality: self.quality()?,
            expire_time: self.expire_time()?,
            creator: self
                .optional(Field::Creator, |_, it| values::creator(it.1))?
                .unwrap_or_default(),
            audience: self.audience()?,
            links: self.links()?,
            create_time: self.create_time(),
            feature_map: self
                .optional(Field::FeatureMap, |_, it| values::feature_map(it.0, it.1))?,
            ..v1::Anchor::default()
        };
        self.optional(Field::Properties, |fields, (name, value)| {
            match fields.add_members(name, value)? {
                true => Ok(()),
                false => Err(Fault::row(format!("{} is not a JSON object", shown(name)))),
            }
        })?;
        let tags = self.optional(Field::Tags, |fields, cell| {
            values::tags(fields.tags(cell)?, &mapping.tags)
        })?;
        anchor.tags = tags.map_or_else(|| values::tags(Vec::new(), &mapping.tags), Ok)?;
        for (name, value) in &mapping.properties {
            if self.properties.entry(name.clone()).or_insert_with(|| value.clone()) != value {
                self.findings.count_with(Event::OwnValue, self.line, || shown(name));
            }
        }
        values::check_properties(&self.properties)?;
        for event in self.events {
            self.findings.count_with(event, self.line, String::new);
        }
        Ok(v1::Anchor { properties: self.properties, ..anchor })
    }

    /// The point in a cell. Members that GeoJSON does not know become properties, such as `location.city`.
    fn point_in(&mut self, (name, value): Cell<'_>) -> Result<geometry::Point, Fault> {
        let mapping = self.columns.mapping;
        let mut members = value.object().unwrap_or_default();
        // `--swap-lat-lon` turns the usual order, whatever the name says.
        let first = names::first_of_pair(name).filter(|_| !mapping.swaps_lat_lon);
        let by_name = first.and_then(|first| geometry::pair(value, Some(first))).map(Ok);
        let point = match by_name.or_else(|| geometry::take_named_point(&mut members)) {
            Some(point) => {
                let (point, usual) = (point?, geometry::pair(value, None));
                self.findings.has_changed_rules |=
                    usual.is_none_or(|it| it.latitude != point.latitude);
                point
            }
            None => {
                members.retain(|(member, _)| {
                    !geometry::MEMBERS.iter().any(|it| it.eq_ignore_ascii_case(member))
                });
                geometry::point(value, self.line, mapping)?
            }
        };
        for (member, value) in members {
            if !value.is_absent() {
                let name = format!("{name}.{member}");
                let role = self.columns.property(&name);
                self.findings.note_role(&name, role, Shape::default());
                if role == Role::Property {
                    self.add_property(&name, &value)?;
                }
            }
        }
        Ok(point)
    }

    fn note_point(&mut self, point: &geometry::Point) {
        if point.has_more {
            self.events.push(Event::FourthNumber);
        }
        self.events.extend(std::iter::repeat_n(Event::Outline, point.outlines));
        let Some(pair) = point.pair else { return };
        let is_swapped = self.columns.mapping.swaps_lat_lon;
        self.findings.count_with(pair, self.line, || {
            let first =
                if (pair == Event::PairInText) == is_swapped { "longitude" } else { "latitude" };
            let flag = if is_swapped { "by --swap-lat-lon" } else { "--swap-lat-lon turns it" };
            format!("{first} first ({flag})")
        });
    }

    fn note_empty(&mut self, property: &str) {
        if self.columns.mapping.updates {
            self.coverage.empty_properties.push(property.to_owned());
        }
    }

    fn alias(&mut self) -> Result<Option<Alias>, Fault> {
        let cell = self.take(Field::Alias).filter(|(_, value)| !value.as_str().trim().is_empty());
        let is_wanted =
            self.columns.is_given(Field::Alias) && !self.columns.is_unused(Field::Alias);
        if cell.is_none() && self.columns.mapping.updates {
            let hint = if is_wanted { "" } else { "name its column: --column alias=NAME" };
            return Err(Fault::hinted("the row has no alias, which --update needs", hint));
        }
        if cell.is_none() && is_wanted {
            self.events.push(Event::NoAlias);
        }
        cell.map(|(name, value)| values::alias(name, value)).transpose()
    }

    fn take(&mut self, field: Field) -> Option<Cell<'r>> {
        self.known[field as usize].take()
    }

    /// Reads a field that an anchor need not have.
    fn optional<T>(
        &mut self,
        field: Field,
        read: impl FnOnce(&mut Self, Cell<'r>) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        let Some(cell) = self.take(field) else { return Ok(None) };
        let hint = || format!("--column {}= keeps the column as a property", field.name());
        read(self, cell).map(Some).map_err(|fault| fault.or_hint(hint))
    }

    /// The same for a number or a time, which a file may call not available.
    fn optional_number<T>(
        &mut self,
        field: Field,
        read: impl FnOnce(&mut Self, Cell<'r>) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        let cell = &mut self.known[field as usize];
        if cell.take_if(|(_, value)| values::is_not_available(value)).is_some() {
            self.events.push(Event::NotAvailable);
        }
        self.optional(field, read)
    }

    /// Keeps the value of a field that this row has no use for.
    fn keep_as_property(&mut self, field: Field) -> Result<(), Fault> {
        let Some((name, value)) = self.take(field) else { return Ok(()) };
        self.findings.note_role(name, Role::Property, Shape::default());
        self.add_property(name, value)
    }

    fn add_property(&mut self, name: &str, value: &Value<'_>) -> Result<(), Fault> {
        match self.properties.entry(name.to_owned()) {
            Entry::Vacant(entry) => drop(entry.insert(value.to_text())),
            Entry::Occupied(entry) if *entry.get() == value.to_text() => {}
            Entry::Occupied(_) => {
                return Err(Fault::row(format!(
                    "{} is given twice, with two values",
                    quoted(name)
                )));
            }
        }
        Ok(())
    }

    /// Makes properties of an object's members. Returns whether `value` is an object, or a map of DuckDB.
    fn add_members(&mut self, parent: &str, value: &Value<'_>) -> Result<bool, Fault> {
        let map =
            || sql_list::map(value.as_str()).inspect(|_| self.findings.has_changed_rules = true);
        let Some(members) = value.object().or_else(map) else { return Ok(false) };
        for (name, value) in &members {
            self.findings.note_name(name);
            if self.columns.property(name) == Role::LeftOut {
                continue;
            }
            if *value == Value::Null {
                self.note_empty(name);
                continue;
            }
            if self.add_property(name, value).is_err() {
                let name = format!("{parent}.{name}");
                self.findings.count_with(Event::Renamed, self.line, || shown(&name));
                self.add_property(&name, value)?;
            }
        }
        Ok(true)
    }

    /// The fault of a row that lacks a coordinate. If its very name is missing, lists the names.
    fn missing(&self, problem: &str) -> Fault {
        let has =
            |field| self.roles.iter().any(|it| matches!(it, Role::Field(f, _) if *f == field));
        let names = self.record.cells.iter().map(|(name, _)| name);
        let is_named = (has(Field::Latitude) && has(Field::Longitude)) || has(Field::Geometry);
        if is_named || names.clone().any(|name| names::gives(name, &[Field::X])) {
            return Fault::row(problem);
        }
        if let Some(path) = geometry::find_named_point(&self.record.cells) {
            let path = shown(&path);
            return Fault::hinted(
                problem,
                format!("{path} has one: give --column geometry={path}"),
            );
        }
        Fault::hinted(
            problem,
            format!(
                "the row has {}; {NAME_THEM}",
                match listed(names) {
                    none if none.is_empty() => "no values".to_owned(),
                    names => names,
                }
            ),
        )
    }
}
