//! The signs of a row's degrees, from columns such as `N/S` and `GPSLongitudeRef`.

use super::{Cell, Fields};
use crate::columns::{Role, Shape};
use crate::error::{Fault, quoted, shown};
use crate::findings::Event;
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
        let mut unknown = None;
        for ((name, value), role) in self.record.cells.iter().zip(self.roles) {
            let Role::Hemisphere(own) = *role else { continue };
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
            if sides.is_empty() && axis.is_some_and(|it| !is_signed[it] && 0.0 < degrees[it]) {
                unknown = unknown.or(Some(name));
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
                is_signed[axis] = true;
            }
        }
        if let Some(name) = unknown {
            self.findings.count_with(Event::NoHemisphere, self.line, || shown(name));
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
