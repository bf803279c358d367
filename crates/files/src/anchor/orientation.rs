//! The orientation of a row, from one value or from four.

use anchorhold_proto::v1;

use super::pose::no_number;
use super::{Fields, values};
use crate::columns::Role;
use crate::error::{Fault, listed};
use crate::findings::{Event, Findings};
use crate::names::Field;
use crate::rotation::{is_angle, is_upright};
use crate::value::Record;

impl Fields<'_, '_> {
    pub(super) fn orientation(&mut self) -> Result<Option<v1::Quaternion>, Fault> {
        let whole = self.optional(Field::Orientation, |_, it| values::orientation(it.0, it.1))?;
        let hint = || "--column orientation= keeps the columns as properties".to_owned();
        Ok(whole.or(self.quaternion_of_parts().map_err(|fault| fault.or_hint(hint))?))
    }

    /// Counts a row on Earth as upright or tilted. In other axes than ours, a heading becomes a tilt.
    pub(super) fn note_tilt(&mut self, orientation: Option<v1::Quaternion>) {
        if let Some(orientation) = orientation.filter(|_| !self.is_export) {
            self.events.push(if is_upright(orientation) { Event::Upright } else { Event::Tilted });
        }
    }

    /// An empty part is 0, as flattened protobuf has it. The norm shows if that is wrong.
    fn quaternion_of_parts(&mut self) -> Result<Option<v1::Quaternion>, Fault> {
        let (mut numbers, mut names) = ([None; 4], [""; 4]);
        for ((name, value), role) in self.record.cells.iter().zip(self.roles) {
            let Role::QuaternionPart(axis) = *role else { continue };
            names[axis] = name;
            if !values::is_not_available(value) {
                let number = self.numbers.parse(value.as_str(), true);
                numbers[axis] = Some(number.map_err(|wrong| no_number(name, value, wrong))?);
            }
        }
        // Four zeros are a quaternion that was never set.
        if numbers.iter().flatten().all(|number| *number == 0.0) {
            return Ok(None);
        }
        let described = || format!("the quaternion {}", listed(names));
        values::unit_quaternion(numbers.map(Option::unwrap_or_default), described).map(Some)
    }
}

/// Counts a row without an orientation if one of these columns holds a rotation.
pub(super) fn note_unused(
    record: &Record<'_>,
    columns: &[usize],
    line: u64,
    findings: &mut Findings,
) {
    let cells = || columns.iter().filter_map(|column| record.cells.get(*column));
    if cells().any(|(_, value)| is_angle(value)) {
        findings.count_with(Event::Angles, line, || {
            // Later rows may fill those that are empty here.
            let named = cells().filter(|(_, value)| is_angle(value) || value.is_absent());
            let names = Vec::from_iter(named.map(|(name, _)| name));
            let verb = if names.len() == 1 { "stays a property" } else { "stay properties" };
            format!("{} {verb}", listed(names))
        });
    }
}
