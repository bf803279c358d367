//! The signs of a row's degrees, from columns such as `N/S` and `GPSLongitudeRef`.

use super::{Cell, Fields};
use crate::columns::{Role, Shape};
use crate::error::{Fault, quoted, shown};
use crate::hemisphere;
use crate::names::Field;

impl Fields<'_, '_> {
    /// Gives a latitude and a longitude their hemispheres. `cells` are the file's values under those names.
    pub(super) fn signed(
        &mut self,
        (latitude, longitude): (f64, f64),
        mut cells: [Option<Cell<'_>>; 2],
    ) -> Result<(f64, f64), Fault> {
        let is_swapped = self.columns.mapping.swaps_lat_lon;
        if is_swapped {
            cells.reverse();
        }
        let mut degrees = [latitude, longitude];
        let mut is_signed = cells.map(|cell| cell.is_some_and(|it| has_side(it.1.as_str())));
        // For each axis, the column that names a hemisphere, that is empty, or that has another word.
        let [mut named, mut empty, mut unknown] = [[None::<&str>; 2]; 3];
        for ((name, value), role) in self.record.cells.iter().zip(self.roles) {
            let Role::Hemisphere(own) = *role else { continue };
            let name: &str = name;
            let fault = |problem: &str| {
                let (name, text) = (shown(name), quoted(value.as_str()));
                let hint = format!("if the degrees have their signs, give --drop {name}");
                Fault::hinted(format!("{name} {text} {problem}"), hint)
            };
            if own == Some(Field::Longitude) && value.as_str().trim().eq_ignore_ascii_case("o") {
                return Err(fault("is east in some languages and west in others: write E or W"));
            }
            let sides = hemisphere::sides(value.as_str());
            let axis = own.map(|field| usize::from((field == Field::Longitude) != is_swapped));
            if let Some(axis) = axis.filter(|_| sides.is_empty()) {
                // A column such as `ref_lat` or `lat_ref` may hold numbers, or a datum such as WGS84.
                match value.as_str().trim() {
                    "" => empty[axis] = Some(name),
                    text if text != "-1" && text.contains(|it: char| it.is_ascii_digit()) => {}
                    _ => unknown[axis] = Some(name),
                }
            }
            for (field, is_negative) in sides {
                if !is_swapped && own.is_some_and(|own| own != field) {
                    return Err(fault("is a hemisphere of the other coordinate"));
                }
                let axis = usize::from(field == Field::Longitude);
                let number = degrees[axis];
                if number != 0.0 && (number < 0.0) != is_negative {
                    if is_signed[axis] || number < 0.0 {
                        return Err(fault(&format!("contradicts the {} {number}", field.name())));
                    }
                    degrees[axis] = -number;
                }
                (is_signed[axis], named[axis]) = (true, Some(name));
            }
        }
        let mut lacking = None;
        for (axis, field) in Field::DEGREES.into_iter().enumerate() {
            let (column, is_lacking) = &mut self.findings.hemispheres[axis];
            let name = named[axis].or(empty[axis].filter(|_| named != [None; 2]));
            *column = column.take().or_else(|| name.map(str::to_owned));
            if !is_signed[axis] && 0.0 < degrees[axis] {
                *is_lacking = true;
                let name = unknown[axis].or(self.hemispheres[axis].as_deref());
                lacking = lacking.or(name.map(|name| (shown(name), field.name())));
            }
        }
        if let Some((name, field)) = lacking {
            return Err(self.findings.doubt(
                format!("{name} names no hemisphere for the {field}"),
                format!(
                    "write N, S, E or W there; if the degrees have their signs, give --drop {name}"
                ),
            ));
        }
        Ok((degrees[0], degrees[1]))
    }

    /// Keeps a hemisphere as a property too, unless `--keep` leaves it out.
    pub(super) fn keep_hemisphere(&mut self, (name, value): Cell<'_>) -> Result<(), Fault> {
        let role = self.columns.property(name);
        if hemisphere::sides(value.as_str()).is_empty() {
            self.findings.note_role(name, role, Shape::default());
        }
        if role == Role::Property { self.add_property(name, value) } else { Ok(()) }
    }
}

/// Whether degrees are written with their hemisphere's letter.
fn has_side(text: &str) -> bool {
    let text = text.trim();
    text.starts_with(|it: char| it.is_ascii_alphabetic())
        || text.ends_with(|it: char| it.is_ascii_alphabetic())
}
