//! What one pass over a file has learnt: which name became which field, and what the user should know.
//!
//! Every list here is bounded, whatever the file holds.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::AccountNumber;
use serde::Serialize;

pub use anchorhold_proto::text::counted;

use crate::columns::{self, Role, Shape};
use crate::error::{Error, Fault, listed, quoted, shown};
use crate::layout::Clues;
use crate::names::{self, Field, Rank};
use crate::value::Value;

/// Names that are remembered, at most.
const NAMES_MAX: usize = 1_000;
/// Bytes of a name that is remembered, at most.
const NAME_BYTES_MAX: usize = 256;
/// Notices about columns, at most.
const NOTES_MAX: usize = 20;

const PROPERTY: &str = "property";
const LEFT_OUT: &str = "left_out";

/// What became of a column or member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Column {
    /// Its name in the file.
    pub name: String,
    /// The name of a field, `hemisphere`, `property`, or `left_out`.
    pub field: &'static str,
}

/// Something about a row that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    MadePublic,
    Height,
    NoHeight,
    LinksLeftOut,
    NullIsland,
    NotAvailable,
    FourthNumber,
    TagsObject,
    /// Tags such as `{}` and `{a=1}`, which may be an object and are read as a list.
    ListOrObject,
    BracesInExport,
    OneInBraces,
    OneTag,
    Renamed,
    OwnValue,
    ForeignMember,
    Angles,
    NoAlias,
    PairInText,
    PairInList,
    AboveGround,
    Markup,
    /// Counted for each geometry, not for each row.
    Outline,
    NoPosition,
    Upright,
    Tilted,
}

#[derive(Debug)]
struct Tally {
    rows: u64,
    first_line: u64,
    /// About the first row.
    detail: String,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// In the order of the file.
    pub(crate) columns: Vec<Column>,
    seen: BTreeMap<String, BTreeSet<&'static str>>,
    /// Names that flags give and no record has had yet, each after its flag.
    wanted: Vec<(String, String)>,
    /// Names of optional fields that have held such a value.
    meant: BTreeSet<String>,
    /// Those that have not, with their field and their first value, quoted.
    pub(crate) misnamed: BTreeMap<String, (Field, String)>,
    /// The number of positions on Earth, and the sums of their latitudes and longitudes.
    pub(crate) sums: (u64, [f64; 2]),
    /// The number of positions that are on Earth only as they are read, and only the other way round.
    pub(crate) orders: [u64; 2],
    /// For latitude and longitude, the column that gives hemispheres, and whether a row has lacked one.
    pub(crate) hemispheres: [(Option<String>, bool); 2],
    /// The accounts that rows were exported from.
    pub(crate) accounts: BTreeSet<AccountNumber>,
    /// Whether a row has met a rule that releases up to 0.8.0 did not have.
    pub(crate) has_changed_rules: bool,
    pub(crate) clues: Clues,
    tallies: BTreeMap<Event, Tally>,
    notes: Vec<String>,
}

impl Findings {
    pub(crate) fn new(wanted: Vec<(String, String)>) -> Self {
        Self { wanted, ..Self::default() }
    }

    /// Adds a notice, unless it is there.
    pub(crate) fn note(&mut self, note: impl FnOnce() -> String) {
        if self.notes.len() < NOTES_MAX {
            let note = note();
            if !self.notes.contains(&note) {
                self.notes.push(note);
            }
        }
    }

    /// Counts a row. `detail` is asked of the first one.
    pub(crate) fn count_with(&mut self, event: Event, line: u64, detail: impl FnOnce() -> String) {
        let first = || Tally { rows: 0, first_line: line, detail: detail() };
        self.tallies.entry(event).or_insert_with(first).rows += 1;
    }

    /// The fault of a row that releases up to 0.8.0 stored with a warning.
    pub(crate) fn doubt(&mut self, problem: impl Into<String>, hint: impl Into<String>) -> Fault {
        self.has_changed_rules = true;
        Fault::hinted(problem, hint)
    }

    pub(crate) fn note_account(&mut self, account: AccountNumber) {
        if self.accounts.len() < NAMES_MAX {
            self.accounts.insert(account);
        }
    }

    pub(crate) fn has_counted(&self, event: Event) -> bool {
        self.tallies.contains_key(&event)
    }

    /// Notes that the file has this name.
    pub(crate) fn note_name(&mut self, name: &str) {
        self.wanted.retain(|(_, wanted)| !columns::matches(wanted, name));
    }

    pub(crate) fn note_role(&mut self, name: &str, role: Role, shape: Shape) {
        self.note_name(name);
        let field = match role {
            Role::Field(field, _) => field.name(),
            Role::QuaternionPart(_) => Field::Orientation.name(),
            Role::Hemisphere(_) => "hemisphere",
            Role::Property => PROPERTY,
            Role::LeftOut => LEFT_OUT,
        };
        // Fields may follow any number of properties.
        let most = if matches!(role, Role::Field(..)) { 2 * NAMES_MAX } else { NAMES_MAX };
        let is_known = self.seen.get(name).is_some_and(|fields| fields.contains(field));
        if is_known || most <= self.columns.len() || NAME_BYTES_MAX < name.len() {
            return;
        }
        self.seen.entry(name.to_owned()).or_default().insert(field);
        if let Role::Field(Field::Height, rank) = role
            && rank != Rank::Given
            && let Some(other) = self.columns.iter().find(|column| column.field == field)
        {
            let (other, name) = (shown(&other.name), shown(name));
            self.note(|| {
                format!(
                    "both {other} and {name} give heights; choose one with --column height_m=NAME"
                )
            });
        }
        self.columns.push(Column { name: name.to_owned(), field });
        if role == Role::Field(Field::Longitude, Rank::Implied) {
            self.note(|| {
                "X and Y are read as longitude and latitude in degrees; if they are not, name the \
                 position with --column"
                    .to_owned()
            });
        }
        let is_local = names::gives(name, &[Field::Space]) && !shape.is_export;
        if role == Role::Property && is_local {
            let name = shown(name);
            self.note(|| format!("{name} stays a property: the rows have no local position"));
        }
    }

    /// Notes that two names may give a field, and `winner` does.
    pub(crate) fn note_passed_over(&mut self, field: Field, winner: &str, other: &str) {
        self.note(|| {
            if names::is_ellipsoidal(winner) && !names::is_ellipsoidal(other) {
                let (winner, other) = (shown(winner), shown(other));
                return format!("{other} stays a property: {winner} is the height above the ellipsoid");
            }
            let (field, winner, other) = (field.name(), shown(winner), shown(other));
            format!(
                "both {winner} and {other} could be the {field}: {winner} is used, and {other} stays \
                 a property; --column {field}={other} chooses the other"
            )
        });
    }

    /// Whether the name of an optional field has held such a value.
    pub(crate) fn is_meant(&self, name: &str) -> bool {
        self.meant.contains(name)
    }

    pub(crate) fn note_meaning(
        &mut self,
        name: &str,
        field: Field,
        is_it: bool,
        value: &Value<'_>,
    ) {
        let has_room = self.meant.len() + self.misnamed.len() < NAMES_MAX;
        if is_it && (self.misnamed.remove(name).is_some() || has_room) {
            self.meant.insert(name.to_owned());
        } else if has_room && !is_it && !self.misnamed.contains_key(name) {
            self.misnamed.insert(name.to_owned(), (field, quoted(value.as_str())));
        }
    }

    /// Refuses a name of a flag that no record has had. An empty file has nothing to misread.
    pub(crate) fn check_wanted(&self) -> Result<(), Error> {
        let Some((flag, name)) = self.wanted.first().filter(|_| !self.columns.is_empty()) else {
            return Ok(());
        };
        let names = listed(self.columns.iter().map(|column| &column.name));
        Err(columns::no_such_name(flag, name, &format!("it has {names}")))
    }

    /// Everything that the user should know, one sentence each.
    pub(crate) fn notices(&self) -> Vec<String> {
        let counted = self.tallies.iter().filter_map(|(event, tally)| self.notice(*event, tally));
        self.notes.iter().cloned().chain(counted).collect()
    }

    #[expect(clippy::too_many_lines, reason = "a table with one text for each event")]
    fn notice(&self, event: Event, tally: &Tally) -> Option<String> {
        let (count, line, detail) = (counted(tally.rows, "row"), tally.first_line, &tally.detail);
        let first = if tally.rows == 1 { "" } else { "the first on " };
        let rows = format!("{count} ({first}line {line})");
        Some(match event {
            Event::Height | Event::Upright | Event::ListOrObject => return None,
            Event::Tilted
                if self.tallies.get(&Event::Upright).is_some_and(|it| tally.rows < it.rows) =>
            {
                return None;
            }
            Event::Tilted => format!(
                "neither the y axis nor the z axis points up in {rows}: the quaternion is read as a \
                 rotation to east-north-up, and may have other axes, such as ARCore's east-up-south; \
                 convert it, or keep it as properties with --column orientation="
            ),
            Event::NoHeight if self.tallies.contains_key(&Event::Height) => {
                format!("no height in {rows}: stored at 0 m, which may be far from the others")
            }
            Event::NoHeight => self.no_heights(),
            Event::MadePublic => format!(
                "--column leaves out the audience of {rows}: {} will be public, unless stored already",
                counted(tally.rows, "anchor")
            ),
            Event::LinksLeftOut => format!(
                "the links of {rows} are not imported: only --keep-ids keeps the ids that they name"
            ),
            Event::NullIsland => {
                format!("latitude and longitude are both 0 in {rows}, which often means unknown")
            }
            Event::NotAvailable => format!("a word such as NA is read as no value in {rows}"),
            Event::FourthNumber => {
                format!("a point's measure or fourth number is left out in {rows}")
            }
            Event::TagsObject => {
                format!("tags is an object in {rows}: its members become properties")
            }
            Event::BracesInExport => format!(
                "tags in braces are read as the export's own text in {rows}; if they are an array \
                 of PostgreSQL, write it with to_json(tags)"
            ),
            Event::OneInBraces => format!(
                "one tag in braces is read as an array of PostgreSQL, without them, in {rows}; to \
                 keep them, write the tags as a JSON list"
            ),
            Event::OneTag => format!(
                "tags has commas or bars in {rows}, and is read as one tag; put `;` between several"
            ),
            Event::Renamed => {
                format!("two values have one name in {rows}: the second is stored as {detail}")
            }
            Event::OwnValue => format!("the file's own {detail} is kept over --property in {rows}"),
            Event::ForeignMember => {
                format!("members outside `properties`, such as {detail}, are left out in {rows}")
            }
            Event::NoAlias => {
                format!(
                    "no alias in {rows}: only the progress file keeps them from being stored twice"
                )
            }
            Event::Angles => format!(
                "{detail} in {rows}: only a quaternion is an orientation, and only one to \
                 east-north-up or to the local space; --column orientation=NAME names such a one"
            ),
            Event::PairInText => format!("a pair of numbers in text is read as {detail} in {rows}"),
            Event::PairInList => format!("a JSON list of numbers is read as {detail} in {rows}"),
            Event::AboveGround => format!(
                "the altitude is relative to the ground in {rows}: it is no height, and becomes the \
                 property altitude_above_ground"
            ),
            Event::Markup => format!("{detail} is left out in {rows}: it holds XML elements"),
            Event::Outline => format!(
                "{} left out beside a point (the first on line {line})",
                counted(tally.rows, "outline")
            ),
            Event::NoPosition => {
                format!("no position in {rows}: their anchors stay where they are")
            }
        })
    }

    fn no_heights(&self) -> String {
        let properties = self.columns.iter().filter(|column| column.field == PROPERTY);
        let mut names = properties.map(|column| column.name.as_str());
        let next = if let Some(name) = names.clone().find(|name| names::is_height_in_feet(name)) {
            let name = shown(name);
            format!("{name} is in feet; to use it give --column height_m={name} --height-unit ft")
        } else if let Some(name) = names.find(|name| names::gives(name, &[Field::Height])) {
            let name = shown(name);
            format!("If {name} is the height above the ellipsoid, give --column height_m={name}")
        } else {
            "If a column has them, name it: --column height_m=NAME".to_owned()
        };
        format!("the file gives no heights: its anchors lie at 0 m. {next}")
    }
}

/// Lines that say which names became fields, which became properties, and which are left out.
pub fn describe(columns: &[Column]) -> Vec<String> {
    let named = |field| listed(columns.iter().filter(|it| it.field == field).map(|it| &it.name));
    let fields = columns.iter().filter(|column| ![PROPERTY, LEFT_OUT].contains(&column.field));
    let fields =
        fields.take(2 * Field::COUNT).map(|it| format!("{} -> {}", shown(&it.name), it.field));
    let lines = [
        ("fields", fields.collect::<Vec<_>>().join(", ")),
        ("properties", named(PROPERTY)),
        ("left out", named(LEFT_OUT)),
    ];
    let lines = lines.into_iter().filter(|(_, names)| !names.is_empty());
    lines.map(|(what, names)| format!("{what}: {names}")).collect()
}
