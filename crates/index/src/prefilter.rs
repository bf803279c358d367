//! Tests summaries against a filter and a region.
//!
//! Invariant: it never rejects the summary of an anchor that passes, and is certain only of one that does.
//!
//! Not here: who sees an anchor, and whether it has expired.

use anchorhold_geometry::shape::Side;
use anchorhold_model::anchor::COORDINATE_M_MAX;
use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_proto::convert::{FilterSpec, RegionSpec, ShapeSpec};
use anchorhold_proto::query::{Comparator, Condition, Decimal, TextField, TimeField};

use crate::cell_postings::{CELLS_MAX, Cell};
use crate::shape_filter;
use crate::summary::{
    BloomFilter, FixedPosition, POSITION_ERROR_M, SMALL_NUMBERS, Summary, Term, TermHash, TermSet,
    to_fixed,
};
use crate::totals::{Node, Totals};

/// A list with more values is tested by a table of 128 KiB. A filter gets one, for its first such list.
const SHORT_LIST_VALUES_MAX: usize = 8;

/// The part of a query that summaries can answer.
pub(crate) struct Prefilter {
    /// `None` if summaries know nothing of the filter's conditions.
    test: Option<Test>,
    /// The terms without which `test` fails. A scan tests them first, which takes no call.
    required: BloomFilter,
    has_conditions: bool,
    region: Option<RegionSpec>,
    /// The region's lowest and highest x, y and z in fixed point, as far as it has such bounds.
    bounds: [[u32; 2]; 3],
}

/// An anchor that may pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    /// Its summary.
    pub(crate) summary: Summary,
    /// Whether it is known to pass without its row.
    pub(crate) is_certain: bool,
}

type CellsOfTerm<'a> = dyn Fn(TermHash) -> Option<Vec<Cell>> + 'a;

enum Test {
    All(Vec<Self>),
    Any(Vec<Self>),
    Term(TermHash, BloomFilter),
    AnyTerm(Vec<TermHash>, TermSet),
    Created(Comparator, i128),
    Updated(Comparator, i128),
}

impl Prefilter {
    /// Prepares a query. With a region, only summaries of its space may be tested.
    pub(crate) fn new(filter: &FilterSpec, region: Option<&RegionSpec>) -> Self {
        let properties = filter.properties.iter().map(|(key, value)| Test::property(key, value));
        let terms = (filter.tags_all.iter().map(|tag| Term::Tag(tag)))
            .chain(filter.creator.as_deref().map(Term::Creator))
            .chain(filter.linked_to.map(Term::Link))
            .chain(filter.feature_map_format.as_deref().map(Term::MapFormat));
        let tags = Vec::from_iter(filter.tags_any.iter().map(|tag| Test::term(Term::Tag(tag))));
        let tests = (properties.chain(terms.map(Test::term)))
            .chain((!tags.is_empty()).then_some(Test::Any(tags)))
            .chain(filter.expression.as_ref().and_then(|it| Test::of(it.condition(), &mut false)));
        let test = Test::all(tests.collect());
        let (bounds, region) = (region.map(bounds_of).unwrap_or_default(), region.cloned());
        let required = test.as_ref().map(Test::required).unwrap_or_default();
        Self { test, required, has_conditions: !filter.is_empty(), region, bounds }
    }

    /// Whether a summary can fail the filter, or a shape, whose covering says little.
    pub(crate) fn is_selective(&self) -> bool {
        self.test.is_some() || self.shape().is_some()
    }

    fn shape(&self) -> Option<&ShapeSpec> {
        if let Some(RegionSpec::Shape(shape)) = &self.region { Some(shape) } else { None }
    }

    /// Whether every anchor is certain to pass.
    pub(crate) fn accepts_all(&self) -> bool {
        !self.has_conditions && self.region.is_none()
    }

    /// False only if the anchor fails the filter.
    pub(crate) fn may_pass(&self, summary: &Summary) -> bool {
        self.test.as_ref().is_none_or(|test| test.may_pass(summary))
    }

    /// The only cells in which an anchor can pass, ascending, given those of each term. `None` is more
    /// than [`CELLS_MAX`].
    pub(crate) fn cells(&self, of_term: &CellsOfTerm<'_>) -> Option<Vec<Cell>> {
        self.test.as_ref()?.cells(of_term)
    }

    /// False only if the times of all anchors below a node fail the filter, or all lie outside a shape.
    pub(crate) fn may_pass_below(&self, node: &Node) -> bool {
        let is_outside =
            |shape| shape_filter::side(shape, Totals::of(node).bounds) == Side::Outside;
        self.test.as_ref().is_none_or(|test| test.may_pass_below(node))
            && !self.shape().is_some_and(is_outside)
    }

    /// Appends the candidates among the summaries that lie in a range.
    pub(crate) fn select(
        &self,
        summaries: &[Summary],
        range: &KeyRange,
        found: &mut Vec<Candidate>,
    ) {
        match self.shape() {
            Some(shape) => shape_filter::visit_runs(shape, summaries, &mut |run, side| {
                self.select_run(run, side, range, found);
            }),
            None => self.select_run(summaries, Side::Inside, range, found),
        }
    }

    /// [`Self::select`] for summaries that all lie on one side of the shape, if there is one.
    fn select_run(
        &self,
        summaries: &[Summary],
        of_shape: Side,
        range: &KeyRange,
        found: &mut Vec<Candidate>,
    ) {
        let with_terms = summaries.iter().filter(|it| it.terms.may_include(&self.required));
        for summary in with_terms.filter(|it| self.may_pass(it) && range.contains_id(it.id)) {
            let side = self.region.as_ref().map_or(Side::Inside, |it| self.side(it, summary));
            if side != Side::Outside {
                let is_certain = side.min(of_shape) == Side::Inside && !self.has_conditions;
                found.push(Candidate { summary: *summary, is_certain });
            }
        }
    }

    fn side(&self, region: &RegionSpec, summary: &Summary) -> Side {
        let FixedPosition { x, y, z, .. } = summary.position;
        let [[west, east], y_bounds, z_bounds] = self.bounds;
        let within = |radius_m: f64, reach_m: f64| match region.distance_m(&summary.pose()) {
            Some(distance_m) if distance_m + POSITION_ERROR_M < radius_m => Side::Inside,
            Some(distance_m) if reach_m < distance_m - POSITION_ERROR_M => Side::Outside,
            Some(_) | None => Side::Edge,
        };
        let along_x = match region {
            RegionSpec::Sphere { radius, .. } => return within(radius.get(), radius.get()),
            RegionSpec::Cylinder { extent, .. } => {
                return within(extent.radius_m, extent.reach_m()).min(between(z, z_bounds));
            }
            RegionSpec::Shape(_) => return between(z, z_bounds),
            RegionSpec::GeoRectangle { is_full_circle: true, .. } => Side::Inside,
            // A pole has every longitude.
            RegionSpec::GeoRectangle { .. } if y == 0 || y == u32::MAX => Side::Edge,
            RegionSpec::GeoRectangle { south_west, north_east, .. }
                if north_east.longitude_deg() < south_west.longitude_deg() =>
            {
                between(x, [west, u32::MAX]).max(between(x, [0, east]))
            }
            RegionSpec::GeoRectangle { .. } | RegionSpec::LocalBox { .. } => {
                between(x, [west, east])
            }
        };
        along_x.min(between(y, y_bounds)).min(between(z, z_bounds))
    }
}

impl Candidate {
    /// The ids of those that only their rows can decide.
    pub(crate) fn uncertain_ids(candidates: &[Self]) -> Vec<AnchorId> {
        candidates.iter().filter(|it| !it.is_certain).map(|it| it.summary.id).collect()
    }

    /// Merges runs of candidates into the order of ids, and keeps those of a range.
    pub(crate) fn merge_within(candidates: &mut Vec<Self>, range: &KeyRange) {
        candidates.retain(|it| range.contains_id(it.summary.id));
        candidates.sort_by_key(|it| it.summary.id);
    }
}

fn bounds_of(region: &RegionSpec) -> [[u32; 2]; 3] {
    let meters = |bounds: [f64; 2]| bounds.map(|it| to_fixed(it, COORDINATE_M_MAX));
    let unbounded = [0, u32::MAX];
    match *region {
        RegionSpec::GeoRectangle { south_west, north_east, height_m_min, height_m_max, .. } => [
            [south_west, north_east].map(|it| to_fixed(it.longitude_deg(), 180.0)),
            [south_west, north_east].map(|it| to_fixed(it.latitude_deg(), 90.0)),
            meters([height_m_min, height_m_max]),
        ],
        RegionSpec::LocalBox { min, max, .. } => {
            [0, 1, 2].map(|axis| meters([min.xyz_m()[axis], max.xyz_m()[axis]]))
        }
        RegionSpec::Cylinder { extent, .. } => {
            [unbounded, unbounded, meters([extent.height_m_min, extent.height_m_max])]
        }
        RegionSpec::Shape(ShapeSpec { heights_m, .. }) => [unbounded, unbounded, meters(heights_m)],
        RegionSpec::Sphere { .. } => [unbounded; 3],
    }
}

/// Rounding keeps the order of values, so only one that equals a bound is in doubt.
fn between(value: u32, [low, high]: [u32; 2]) -> Side {
    if value < low || high < value {
        Side::Outside
    } else if value == low || value == high {
        Side::Edge
    } else {
        Side::Inside
    }
}

fn hashed_text(field: &TextField, value: &str) -> (TermHash, BloomFilter) {
    match field {
        TextField::Property(key) => {
            Term::property(key, value, Decimal::parse(value).as_ref()).hashed()
        }
        TextField::Alias => Term::Alias(value).hashed(),
        TextField::Creator => Term::Creator(value).hashed(),
    }
}

fn union(mut parts: impl Iterator<Item = Option<Vec<Cell>>>) -> Option<Vec<Cell>> {
    let mut cells = parts.try_fold(Vec::new(), |mut cells, more| {
        cells.extend(more?);
        Some(cells)
    })?;
    cells.sort_unstable();
    cells.dedup();
    (cells.len() <= CELLS_MAX).then_some(cells)
}

impl Test {
    /// What follows from a condition for a summary; `None` if nothing does.
    fn of(condition: &Condition, has_table: &mut bool) -> Option<Self> {
        match condition {
            Condition::And(parts) => {
                Self::all(parts.iter().filter_map(|it| Self::of(it, has_table)).collect())
            }
            Condition::Or(parts) => {
                parts.iter().map(|it| Self::of(it, has_table)).collect::<Option<_>>().map(Self::Any)
            }
            Condition::HasTag(tag) => Some(Self::term(Term::Tag(tag))),
            Condition::Text(field, Comparator::Equal, text) => {
                let (hash, bits) = hashed_text(field, text);
                Some(Self::Term(hash, bits))
            }
            Condition::In { field, texts, numbers } => {
                let mut terms = Vec::from_iter(texts.iter().map(|text| hashed_text(field, text)));
                for number in numbers {
                    let TextField::Property(key) = field else { return None };
                    terms.push(Term::Number(key, number).hashed());
                }
                if terms.len() <= SHORT_LIST_VALUES_MAX || std::mem::replace(has_table, true) {
                    let tests = terms.into_iter().map(|(hash, bits)| Self::Term(hash, bits));
                    return Some(Self::Any(tests.collect()));
                }
                let bits = TermSet::of(terms.iter().map(|term| term.1));
                Some(Self::AnyTerm(terms.iter().map(|term| term.0).collect(), bits))
            }
            Condition::Number(TextField::Property(key), Comparator::Equal, number) => {
                Some(Self::term(Term::Number(key, number)))
            }
            Condition::Number(TextField::Property(key), by, number) => {
                let passes = |text: &&str| {
                    Decimal::parse(text).is_some_and(|it| by.accepts(it.compare(number)))
                };
                let small = SMALL_NUMBERS.into_iter().filter(passes);
                let tests = small.map(|text| Self::property(key, text));
                Some(Self::Any(tests.chain([Self::term(Term::OtherNumber(key))]).collect()))
            }
            Condition::Time(TimeField::Create, by, time_ns) => Some(Self::Created(*by, *time_ns)),
            Condition::Time(TimeField::Update, by, time_ns) => Some(Self::Updated(*by, *time_ns)),
            // A Bloom filter cannot prove that a term is there.
            Condition::Not(_)
            | Condition::IsSet(_)
            | Condition::Text(..)
            | Condition::Contains(..)
            | Condition::Number(TextField::Alias | TextField::Creator, ..)
            | Condition::Quality(..)
            | Condition::Time(TimeField::Expire, ..) => None,
        }
    }

    fn term(term: Term<'_>) -> Self {
        let (hash, bits) = term.hashed();
        Self::Term(hash, bits)
    }

    fn property(key: &str, value: &str) -> Self {
        Self::term(Term::property(key, value, Decimal::parse(value).as_ref()))
    }

    fn cells(&self, of_term: &CellsOfTerm<'_>) -> Option<Vec<Cell>> {
        match self {
            Self::All(tests) => {
                tests.iter().filter_map(|test| test.cells(of_term)).reduce(|mut cells, others| {
                    cells.retain(|cell| others.binary_search(cell).is_ok());
                    cells
                })
            }
            Self::Any(tests) => union(tests.iter().map(|test| test.cells(of_term))),
            Self::Term(hash, _) => of_term(*hash),
            Self::AnyTerm(hashes, _) => union(hashes.iter().copied().map(of_term)),
            Self::Created(..) | Self::Updated(..) => None,
        }
    }

    fn all(mut tests: Vec<Self>) -> Option<Self> {
        if tests.len() <= 1 { tests.pop() } else { Some(Self::All(tests)) }
    }

    fn required(&self) -> BloomFilter {
        match self {
            Self::All(tests) => {
                tests.iter().map(Self::required).fold(BloomFilter::default(), BloomFilter::union)
            }
            Self::Term(_, terms) => *terms,
            Self::Any(_) | Self::AnyTerm(..) | Self::Created(..) | Self::Updated(..) => {
                BloomFilter::default()
            }
        }
    }

    fn may_pass_below(&self, node: &Node) -> bool {
        let (by, time_ns, [low, high]) = match self {
            Self::All(tests) => return tests.iter().all(|test| test.may_pass_below(node)),
            Self::Any(tests) => return tests.iter().any(|test| test.may_pass_below(node)),
            Self::Term(..) | Self::AnyTerm(..) => return true,
            Self::Created(by, time_ns) => (*by, *time_ns, Totals::of(node).times.create),
            Self::Updated(by, time_ns) => (*by, *time_ns, Totals::of(node).times.update),
        };
        if by == Comparator::Equal {
            return Comparator::LessOrEqual.accepts_time(low, time_ns)
                && Comparator::GreaterOrEqual.accepts_time(high, time_ns);
        }
        by.accepts_time(low, time_ns) || by.accepts_time(high, time_ns)
    }

    fn may_pass(&self, summary: &Summary) -> bool {
        match self {
            Self::All(tests) => tests.iter().all(|test| test.may_pass(summary)),
            Self::Any(tests) => tests.iter().any(|test| test.may_pass(summary)),
            Self::Term(_, terms) => summary.terms.may_include(terms),
            Self::AnyTerm(_, terms) => terms.may_meet(&summary.terms),
            Self::Created(by, time_ns) => by.accepts_time(summary.create_time, *time_ns),
            Self::Updated(by, time_ns) => by.accepts_time(summary.update_time, *time_ns),
        }
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{AccountNumber, Anchor, RequestId};
    use anchorhold_proto::convert::AnchorDraft;
    use anchorhold_proto::v1;

    use super::*;

    fn with_priority(value: &str) -> Anchor {
        let wire = v1::Anchor {
            pose: Some(v1::Pose::on_earth(47.0, 8.0, 0.0)),
            properties: [("priority".to_owned(), value.to_owned())].into(),
            ..Default::default()
        };
        let draft = AnchorDraft::from_wire(wire).unwrap();
        let id = AnchorId::derive(AccountNumber(1), &draft.pose, RequestId(1), 0, 0);
        draft.into_anchor(id)
    }

    #[test]
    fn summaries_leave_as_few_rows_for_a_list_as_for_its_values_one_by_one() {
        let prefilter = |expression: String| {
            let wire = v1::Filter { expression, ..Default::default() };
            Prefilter::new(&FilterSpec::from_wire(Some(wire)).unwrap(), None)
        };
        let values = (0..1_000).flat_map(|it| [format!("v{it}"), it.to_string()]);
        let summaries = Vec::from_iter(values.map(|value| Summary::of(&with_priority(&value))));
        let texts = Vec::from_iter((0..100).map(|it| format!("'v{}'", it * 7)));
        let mixed = ["3", "'v1'", "4.0", "500"].map(str::to_owned);
        for (list, rows) in [(&texts[..], 100), (&texts[..1], 1), (&mixed[..], 4)] {
            let listed = prefilter(format!("properties.priority IN ({})", list.join(",")));
            let equal = |value| prefilter(format!("properties.priority = {value}"));
            let singles = Vec::from_iter(list.iter().map(equal));
            for summary in &summaries {
                assert_eq!(listed.may_pass(summary), singles.iter().any(|it| it.may_pass(summary)));
            }
            let left = summaries.iter().filter(|it| listed.may_pass(it)).count();
            assert!((rows..=rows + rows / 20).contains(&left), "{left} rows for {list:?}");
        }
    }

    #[test]
    fn a_filter_builds_one_table_at_most_and_none_for_short_lists() {
        let tables = |list: &str| {
            let expression = vec![format!("properties.a IN ({list})"); 32].join(" OR ");
            let wire = v1::Filter { expression, ..Default::default() };
            let prefilter = Prefilter::new(&FilterSpec::from_wire(Some(wire)).unwrap(), None);
            let Some(Test::Any(tests)) = prefilter.test else { panic!("no alternatives") };
            tests.iter().filter(|test| matches!(test, Test::AnyTerm(..))).count()
        };
        assert_eq!([tables("1,2,3,4,5,6,7,8"), tables("1,2,3,4,5,6,7,8,9")], [0, 1]);
    }

    #[test]
    fn summaries_decide_equality_and_comparisons_of_small_numbers_and_leave_the_rest_to_rows() {
        let others = ["16", "-1", "3.5", "04", "+4", "4.0", "4e0", ".5", "-0", "1000"];
        for sign in ["=", "!=", "<", "<=", ">", ">="] {
            for number in ["-1", "0", "3.5", "4", "4.0", "15", "16"] {
                let expression = format!("properties.priority {sign} {number}");
                let wire = v1::Filter { expression: expression.clone(), ..Default::default() };
                let filter = FilterSpec::from_wire(Some(wire)).unwrap();
                let prefilter = Prefilter::new(&filter, None);
                for value in SMALL_NUMBERS.into_iter().chain(others).chain(["", "high", "4 "]) {
                    let anchor = with_priority(value);
                    let expected = sign != "=" && others.contains(&value) || filter.passes(&anchor);
                    let may_pass = prefilter.may_pass(&Summary::of(&anchor));
                    assert_eq!(may_pass, expected, "{expression} of {value:?}");
                }
            }
        }
    }
}
