//! Decides which name of a record gives which field.
//!
//! Input is the names of one record, output is a [`Role`] for each. `--column` comes first. Among the
//! other names the strongest claim to a field wins, and the rest stay properties. Names with equal
//! claims share the field, and a row in which they disagree is bad.

use std::collections::BTreeSet;

use crate::error::{Error, listed, quoted, shown};
use crate::findings::Findings;
use crate::names::{self, Field, Rank};
use crate::options::{HeightUnit, Mapping};
use crate::{hemisphere, rotation};

/// What becomes of the values under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Field(Field, Rank),
    /// One number of the orientation: 0 to 3 for x, y, z and w.
    QuaternionPart(usize),
    /// The sign of this coordinate or, with `None`, of those that its value names.
    Hemisphere(Option<Field>),
    Property,
    LeftOut,
}

/// What else decides the roles of a record's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shape {
    /// For a feature with a geometry, whether that has a height.
    pub(crate) geometry: Option<bool>,
    /// Whether `export` wrote the record.
    pub(crate) is_export: bool,
    /// Whether the record is a GeoJSON feature.
    pub(crate) is_feature: bool,
}

/// Where the position is in a file that has none under the usual names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fallback {
    #[default]
    None,
    /// Under names of other languages.
    Translations,
    /// In the only column that holds points.
    PointColumn(String),
}

type Claim = Option<(Field, Rank)>;

const GEOGRAPHIC: [Field; 3] = [Field::Latitude, Field::Longitude, Field::Geometry];
const LOCAL: [Field; 4] = [Field::Space, Field::X, Field::Y, Field::Z];
pub(crate) const NAME_THEM: &str = "say which they are: --column latitude=NAME --column longitude=NAME, \
                                    or --column geometry=NAME for both in one value";

pub(crate) const GEOCODE: &str = "an address is no position, and must be geocoded first";

const ADDED_TWICE: &str = "is above the ellipsoid already, and --geoid-height is added to it; leave \
                           that flag out";

/// The rules of one import.
#[derive(Clone)]
pub(crate) struct Columns<'a> {
    pub(crate) mapping: &'a Mapping,
    given: Vec<(Field, &'a str)>,
    /// Names of optional fields that never hold such a value in this file.
    misnamed: &'a BTreeSet<String>,
    pub(crate) fallback: Fallback,
}

impl<'a> Columns<'a> {
    pub(crate) fn new(mapping: &'a Mapping, misnamed: &'a BTreeSet<String>) -> Result<Self, Error> {
        Ok(Self { mapping, given: mapping.given()?, misnamed, fallback: Fallback::None })
    }

    pub(crate) fn with(&self, fallback: Fallback) -> Self {
        Self { fallback, ..self.clone() }
    }

    /// The column that gives the position because it holds points.
    pub(crate) fn point_column(&self) -> Option<&str> {
        match &self.fallback {
            Fallback::PointColumn(name) => Some(name),
            Fallback::None | Fallback::Translations => None,
        }
    }

    /// Whether a column may give the position because it holds points.
    pub(crate) fn may_hold_points(&self, name: &str) -> bool {
        !GEOGRAPHIC.iter().any(|field| self.is_given(*field))
            && !self.given.iter().any(|(_, given)| *given == name)
            && !matches_any(&self.mapping.drop, name)
    }

    /// Whether `--column` says where a field is, or that it is nowhere.
    pub(crate) fn is_given(&self, field: Field) -> bool {
        self.given.iter().any(|(given, _)| *given == field)
    }

    /// Whether `--column` says that nothing gives a field.
    pub(crate) fn is_unused(&self, field: Field) -> bool {
        self.given.contains(&(field, ""))
    }

    /// Whether a name marks an earthquake. The USGS and others break the rule of GeoJSON that the third
    /// number is a height.
    pub(crate) fn marks_depth(&self, name: &str) -> bool {
        name == "magType" && !matches_any(&self.mapping.drop, name)
    }

    /// Whether `--column` takes the position from elsewhere than a feature's geometry.
    pub(crate) fn replaces_geometry(&self) -> bool {
        self.is_given(Field::Geometry)
            || (self.is_given(Field::Latitude) && self.is_given(Field::Longitude))
    }

    /// The role of each name. Tells `findings` what a user might not expect.
    pub(crate) fn roles(
        &self,
        names: &[String],
        shape: Shape,
        findings: &mut Findings,
    ) -> Result<Vec<Role>, Error> {
        let claims = self.claims(names, shape);
        let mut winners: [Option<(Rank, &str)>; Field::COUNT] = [None; Field::COUNT];
        for (name, (field, rank)) in names.iter().zip(&claims).filter_map(|(n, c)| Some((n, (*c)?)))
        {
            let winner = winners[field as usize].get_or_insert((rank, name));
            *winner = (*winner).min((rank, name));
        }
        let mut roles = Vec::with_capacity(names.len());
        let parts = self.quaternion(names, shape, &claims, findings);
        let hemispheres = self.hemispheres(names, shape, &claims);
        for (column, (name, claim)) in names.iter().zip(claims).enumerate() {
            let axis = parts.iter().flatten().position(|part| *part == column);
            let winner = claim.and_then(|(field, _)| winners[field as usize]);
            let role = match (claim, winner) {
                (Some((Field::Id, _)), _) if !self.mapping.keeps_ids => Role::LeftOut,
                (Some((Field::OutputOnly, _)), _) => Role::LeftOut,
                (Some((field, rank)), Some((best, _))) if rank == best => Role::Field(field, rank),
                (Some((field, _)), Some((_, winner))) => {
                    findings.note_passed_over(field, winner, name);
                    self.property(name)
                }
                _ => match hemispheres.iter().find(|it| it.0 == column) {
                    Some((_, field)) => Role::Hemisphere(*field),
                    None => axis.map_or_else(|| self.property(name), Role::QuaternionPart),
                },
            };
            if matches!(role, Role::Field(Field::Height, _)) {
                self.check_unit(name)?;
                if self.mapping.geoid_height_m.is_some() && names::is_ellipsoidal(name) {
                    findings.note(|| format!("{} {ADDED_TWICE}", shown(name)));
                }
            }
            if role == Role::Property && claim.is_none() && !shape.is_export {
                self.note_unused_height(name, findings);
            }
            if self.point_column() == Some(name) {
                findings
                    .note(|| format!("{} holds points, and is read as the position", shown(name)));
            }
            let may_be_meant = !shape.is_export && !self.is_given(Field::Alias);
            if role == Role::Property && may_be_meant && names::is_alias(name) {
                findings.note(|| {
                    format!(
                        "{name} stays a property; --column alias={name} makes it the unique alias"
                    )
                });
            }
            findings.note_role(name, role, shape);
            roles.push(role);
        }
        Ok(roles)
    }

    /// The columns that give the signs of a latitude and a longitude, which have columns of their own.
    fn hemispheres(
        &self,
        names: &[String],
        shape: Shape,
        claims: &[Claim],
    ) -> Vec<(usize, Option<Field>)> {
        let column = |field: Field| {
            let columns = claims.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?)));
            columns.filter(|(_, it)| it.0 == field).min_by_key(|(_, it)| it.1).map(|(at, _)| at)
        };
        let coordinates = column(Field::Latitude).zip(column(Field::Longitude));
        let Some((latitude, longitude)) = coordinates.filter(|_| !shape.is_export) else {
            return Vec::new();
        };
        let mut found = hemisphere::columns(names, [latitude, longitude]);
        found.retain(|(column, _)| !matches_any(&self.mapping.drop, &names[*column]));
        found
    }

    /// The four columns that give the orientation, unless a single one does.
    fn quaternion(
        &self,
        names: &[String],
        shape: Shape,
        claims: &[Claim],
        findings: &mut Findings,
    ) -> Option<[usize; 4]> {
        let is_claimed = claims.iter().flatten().any(|claim| claim.0 == Field::Orientation);
        if shape.is_export || is_claimed || self.is_given(Field::Orientation) {
            return None;
        }
        let free = names.iter().map(String::as_str).enumerate().filter(|(column, name)| {
            claims[*column].is_none() && !matches_any(&self.mapping.drop, name)
        });
        let columns = rotation::quaternion_columns(free)?;
        // Game engines call it so, and their y axis points up.
        if names::key(&names[columns[0]]).contains("rot") {
            findings.note(|| {
                format!(
                    "{} are read as a quaternion to east-north-up, or to the local space; if they \
                     have other axes, --column orientation= keeps them as properties",
                    listed(columns.map(|column| &names[column]))
                )
            });
        }
        Some(columns)
    }

    /// The properties whose names suggest a rotation, unless the flags say where the orientation is.
    pub(crate) fn rotations(&self, names: &[String], shape: Shape, roles: &[Role]) -> Vec<usize> {
        if shape.is_export || self.is_given(Field::Orientation) {
            return Vec::new();
        }
        let is_unused = |column: &usize| {
            let name = &names[*column];
            roles[*column] == Role::Property
                && !self.misnamed.contains(name)
                && rotation::is_rotation(name, names)
        };
        (0..names.len()).filter(is_unused).collect()
    }

    /// The role of a name that gives no field.
    pub(crate) fn property(&self, name: &str) -> Role {
        if is_kept(self.mapping, name) { Role::Property } else { Role::LeftOut }
    }

    fn check_unit(&self, name: &str) -> Result<(), Error> {
        if self.mapping.height_unit.is_some() || !names::says_feet(name) {
            return Ok(());
        }
        Err(Error::unsettled(
            format!("{} seems to be in feet, and heights are stored in meters", shown(name)),
            "give --height-unit ft to convert them, or --height-unit m if they are meters",
        ))
    }

    fn claims(&self, names: &[String], shape: Shape) -> Vec<Claim> {
        // In an export, every name that is not reserved is a property of the anchor.
        let has_own_names =
            shape.geometry.is_some() || names.iter().any(|it| it == "latitude" || it == "space");
        let is_reserved_only = shape.is_export && has_own_names;
        let claim = |name: &String| self.claim(name, shape, is_reserved_only);
        let mut claims: Vec<Claim> = names.iter().map(claim).collect();
        for (field, given) in self.given.iter().filter(|(_, name)| !name.is_empty()) {
            if let Some(column) = find(names, given) {
                claims[column] = Some((*field, Rank::Given));
            }
        }
        let has = |claims: &[Claim], field| claims.iter().flatten().any(|it| it.0 == field);
        let release = |claims: &mut [Claim], fields: &[Field]| {
            for claim in claims {
                claim.take_if(|(field, rank)| fields.contains(field) && *rank != Rank::Given);
            }
        };
        if shape.geometry.is_some() || self.is_given(Field::Geometry) {
            release(&mut claims, &GEOGRAPHIC);
            release(&mut claims, &LOCAL);
        } else if let Some(column) = self.point_column().and_then(|name| find(names, name)) {
            release(&mut claims, &GEOGRAPHIC);
            claims[column] = Some((Field::Geometry, Rank::Implied));
        } else if has(&claims, Field::Latitude) && has(&claims, Field::Longitude) {
            release(&mut claims, &[Field::Geometry]);
        } else if !is_reserved_only && !GEOGRAPHIC.iter().any(|field| has(&claims, *field)) {
            self.claim_axes(names, &mut claims);
        }
        let is_on_earth = has(&claims, Field::Latitude) || has(&claims, Field::Geometry);
        if is_on_earth && !(has(&claims, Field::Space) && has(&claims, Field::X)) {
            release(&mut claims, &LOCAL);
        }
        let mut axes = GEOGRAPHIC.iter().chain(&LOCAL[1..]);
        if self.mapping.updates && !axes.any(|field| has(&claims, *field)) {
            // These stay the properties that they were beside a position.
            release(&mut claims, &[Field::Space]);
            if shape.is_feature && !names.iter().any(|name| name == Field::Height.name()) {
                release(&mut claims, &[Field::Height]);
            }
        }
        self.choose_datum(names, &mut claims);
        claims
    }

    /// Lets a height above the ellipsoid win over the other heights, except `height_m`. It loses if the
    /// flags describe those: `--geoid-height`, or feet that only their names have.
    fn choose_datum(&self, names: &[String], claims: &mut [Claim]) {
        let heights = names.iter().zip(claims).filter_map(|(name, claim)| match claim {
            Some((Field::Height, rank)) if name != Field::Height.name() => Some((name, rank)),
            Some(_) | None => None,
        });
        let (ellipsoidal, others): (Vec<_>, Vec<_>) =
            heights.partition(|it| names::is_ellipsoidal(it.0));
        if ellipsoidal.is_empty() || others.is_empty() {
            return;
        }
        let has_feet = |all: &[(&String, &mut Rank)]| all.iter().any(|it| names::says_feet(it.0));
        let means_others =
            self.mapping.geoid_height_m.is_some() || has_feet(&others) && !has_feet(&ellipsoidal);
        for (_, rank) in if means_others { ellipsoidal } else { others } {
            *rank = Rank::OtherDatum;
        }
    }

    /// Warns of a height above the ellipsoid that stays a property, unless the flags ask for that.
    pub(crate) fn note_unused_height(&self, name: &str, findings: &mut Findings) {
        let is_chosen = self.is_given(Field::Height) || self.mapping.geoid_height_m.is_some();
        if !is_chosen && !self.misnamed.contains(name) && names::may_be_ellipsoidal(name) {
            let unit = if names::says_feet(name) { " --height-unit ft" } else { "" };
            let name = shown(name);
            findings.note(|| {
                format!(
                    "{name} stays a property, although heights are stored above the ellipsoid; to \
                     use it give --column height_m={name}{unit}"
                )
            });
        }
    }

    fn claim(&self, name: &str, shape: Shape, is_reserved_only: bool) -> Claim {
        let is_in_feet = self.mapping.height_unit == Some(HeightUnit::Ft);
        let is_alias =
            if shape.is_feature { name == names::FEATURE_ALIAS } else { names::is_alias(name) };
        // Also in a file that was edited and is no export any more: as a property it would protect nothing.
        let is_audience = names::is_audience(name, shape.is_feature && shape.is_export);
        // Someone has tidied the header of an export, as in `Create Time`.
        let is_export_time = self.mapping.updates
            && shape.is_export
            && !shape.is_feature
            && ["createtime", "updatetime"].contains(&names::key(name).as_str());
        let is_links =
            name == if shape.is_feature { names::FEATURE_LINKS } else { Field::Links.name() };
        let (field, rank) = match names::claim(name) {
            _ if is_links && (shape.is_export || self.mapping.keeps_ids) => {
                (Field::Links, Rank::Reserved)
            }
            _ if is_audience => (Field::Audience, Rank::Reserved),
            _ if is_alias && shape.is_export => (Field::Alias, Rank::Reserved),
            _ if is_export_time => (Field::OutputOnly, Rank::Reserved),
            _ if is_reserved_only => (names::reserved(name)?, Rank::Reserved),
            None if is_in_feet && names::is_height_in_feet(name) => (Field::Height, Rank::Implied),
            None if self.fallback == Fallback::Translations => names::translated(name)?,
            claim => claim?,
        };
        let is_possible = if matches!(field, Field::Id | Field::OutputOnly) {
            shape.is_export || self.mapping.keeps_ids
        } else if let (Field::Height, Some(has_height)) = (field, shape.geometry) {
            // Beside a geometry, any other name is as likely the height of the object.
            !has_height && (name == Field::Height.name() || names::is_ellipsoidal(name))
        } else {
            true
        };
        let is_taken = field != Field::OutputOnly && self.is_given(field);
        let is_excluded =
            self.misnamed.contains(name) || !is_audience && matches_any(&self.mapping.drop, name);
        (is_possible && !is_taken && !is_excluded).then_some((field, rank))
    }

    /// Bare axes are local beside a `space`. Without one they are degrees only as GIS programs spell
    /// them: `x` and `y` may as well be meters in a room.
    fn claim_axes(&self, names: &[String], claims: &mut [Claim]) {
        let has = |field| claims.iter().flatten().any(|claim| claim.0 == field);
        let (is_local, has_x) = (has(Field::Space), has(Field::X));
        for (name, claim) in names.iter().zip(claims).filter(|(_, it)| !has_x && it.is_none()) {
            let field = match (is_local, name.as_str()) {
                (true, "x" | "X") => Field::X,
                (true, "y" | "Y") => Field::Y,
                (true, "z" | "Z") => Field::Z,
                (false, "X" | "POINT_X") => Field::Longitude,
                (false, "Y" | "POINT_Y") => Field::Latitude,
                (false, "Z" | "POINT_Z") => Field::Height,
                _ => continue,
            };
            let is_free = !self.is_given(field) && !self.misnamed.contains(name);
            *claim = is_free.then_some((field, Rank::Implied));
        }
    }

    /// The columns of the position that a header names; empty if it names none, or only a part of one.
    pub(crate) fn position(&self, names: &[String]) -> Vec<(usize, Field)> {
        let claims = self.claims(names, Shape::default());
        let column = |field: &Field| {
            let columns = claims.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?)));
            let best = columns.filter(|(_, it)| it.0 == *field).min_by_key(|(_, it)| it.1);
            Some((best?.0, *field))
        };
        let ways: [&[Field]; 3] = [&GEOGRAPHIC[..2], &GEOGRAPHIC[2..], &LOCAL];
        ways.iter().find_map(|fields| fields.iter().map(column).collect()).unwrap_or_default()
    }

    /// Whether the import is an update, and these names have its alias. It then needs no position.
    pub(crate) fn names_update(&self, names: &[String]) -> bool {
        self.mapping.updates && {
            let is_export = names::has_etag_and_alias(names.iter().map(String::as_str));
            let claims = self.claims(names, Shape { is_export, ..Shape::default() });
            claims.iter().flatten().any(|claim| claim.0 == Field::Alias)
        }
    }

    /// Whether a header names any part of a position.
    pub(crate) fn has_coordinate(&self, names: &[String]) -> bool {
        let fields = [Field::Latitude, Field::Longitude, Field::X];
        self.claims(names, Shape::default()).iter().flatten().any(|it| fields.contains(&it.0))
    }

    /// Refuses a header that lacks a position, or a name that `--column` gives.
    pub(crate) fn check_header(&self, names: &[String], line: usize) -> Result<(), Error> {
        let columns = format!("the columns are {}", listed(names));
        let lacking = self.given.iter().find(|it| !it.1.is_empty() && find(names, it.1).is_none());
        if let Some((field, name)) = lacking {
            return Err(no_such_name(&format!("--column {}=", field.name()), name, &columns));
        }
        if !self.position(names).is_empty() {
            return Ok(());
        }
        if !self.has_coordinate(names) {
            if self.names_update(names) {
                return Ok(());
            }
            if self.mapping.updates {
                let problem = format!("line {line}: no column is the alias; {columns}");
                return Err(Error::unsettled(problem, "say which it is: --column alias=NAME"));
            }
            let has_address = names.iter().any(|name| names::is_address(name));
            let columns = if has_address { format!("{columns}; {GEOCODE}") } else { columns };
            return Err(Error::Malformed(format!(
                "line {line}: no column is a position; {columns}. Name one `latitude` and one \
                 `longitude`, or {NAME_THEM}. For a file without a header give --header NAME,NAME,..."
            )));
        }
        let claims = self.claims(names, Shape::default());
        let has = |field: &&Field| claims.iter().flatten().any(|claim| claim.0 == **field);
        let needed = if GEOGRAPHIC.iter().any(|it| has(&it)) { &GEOGRAPHIC[..2] } else { &LOCAL };
        let missing = needed.iter().find(|field| !has(field)).map_or("latitude", |it| it.name());
        Err(Error::unsettled(
            format!("line {line}: no column is the {missing}; {columns}"),
            format!("say which it is: --column {missing}=NAME"),
        ))
    }

    /// The names and patterns of the flags, each with its flag.
    pub(crate) fn wanted(&self) -> Vec<(String, String)> {
        let given = self.given.iter().filter(|(_, name)| !name.is_empty());
        let given =
            given.map(|(field, name)| (format!("--column {}=", field.name()), (*name).into()));
        let keep = self.mapping.keep.iter().map(|name| ("--keep ".to_owned(), name.clone()));
        let drop = self.mapping.drop.iter().map(|name| ("--drop ".to_owned(), name.clone()));
        given.chain(keep).chain(drop).collect()
    }
}

/// Whether `--keep` and `--drop` let a name be a property.
pub(crate) fn is_kept(Mapping { keep, drop, .. }: &Mapping, name: &str) -> bool {
    (keep.is_empty() || matches_any(keep, name)) && !matches_any(drop, name)
}

/// The error for a flag that names what the file lacks.
pub(crate) fn no_such_name(flag: &str, name: &str, columns: &str) -> Error {
    let problem =
        format!("{flag}{}: the file has no column {}; {columns}", shown(name), quoted(name));
    Error::unsettled(problem, "give one of these names")
}

/// The column with this name, or else with this name in another letter case.
fn find(names: &[String], name: &str) -> Option<usize> {
    let exact = names.iter().position(|other| other == name);
    exact.or_else(|| names.iter().position(|other| other.eq_ignore_ascii_case(name)))
}

fn matches_any(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

/// Whether a name is the pattern, in any letter case. A final `*` matches any ending.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start)),
        None => name.eq_ignore_ascii_case(pattern),
    }
}
