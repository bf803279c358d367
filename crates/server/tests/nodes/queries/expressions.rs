//! Random expressions, each with a meaning that shares no code with the server's.

use std::cmp::Ordering;

use anchorhold_proto::v1;
use prost_types::Timestamp;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

pub(super) type Predicate = Box<dyn Fn(&v1::Anchor) -> bool>;

pub(super) const VALUES: [&str; 8] = ["3", "3.0", "-2", "10", "", "open", "Öl*", "a \"b\" \\"];
const SIGNS: [&str; 9] = ["=", "=", "=", "=", "!=", "<", "<=", ">", ">="];

pub(super) fn time_of(anchor: &v1::Anchor, field: &str) -> Option<(i64, i32)> {
    let time = match field {
        "create_time" => anchor.create_time,
        "update_time" => anchor.update_time,
        _ => anchor.expire_time,
    };
    time.map(|it| (it.seconds, it.nanos))
}

pub(super) fn text_of<'a>(anchor: &'a v1::Anchor, field: &str) -> Option<&'a String> {
    match field.strip_prefix("properties.") {
        Some(key) => anchor.properties.get(key.trim_matches('"')),
        None => Some(if field == "alias" { &anchor.alias } else { &anchor.creator })
            .filter(|it| !it.is_empty()),
    }
}

/// An expression whose values come from these anchors.
pub(super) fn expression(
    random: &mut StdRng,
    anchors: &[v1::Anchor],
    depth: u32,
) -> (String, Predicate) {
    if depth == 0 || random.random_ratio(1, 3) {
        let sample = anchors.choose(random).unwrap();
        return comparison(random, sample);
    }
    let [(left, one), (right, other)] = [(); 2].map(|()| expression(random, anchors, depth - 1));
    match random.random_range(0..5) {
        0 => (format!("NOT {left}"), Box::new(move |it| !one(it))),
        1 | 2 => (format!("({left} AND {right})"), Box::new(move |it| one(it) && other(it))),
        _ => (format!("({left} OR {right})"), Box::new(move |it| one(it) || other(it))),
    }
}

fn comparison(random: &mut StdRng, sample: &v1::Anchor) -> (String, Predicate) {
    let sign = *SIGNS.choose(random).unwrap();
    let holds = move |ordering: Option<Ordering>| match ordering {
        None => false,
        Some(Ordering::Less) => ["!=", "<", "<="].contains(&sign),
        Some(Ordering::Equal) => ["=", "<=", ">="].contains(&sign),
        Some(Ordering::Greater) => ["!=", ">", ">="].contains(&sign),
    };
    let fields = ["properties.site", "properties.site", "properties.\"a b\"", "creator", "alias"];
    let field = *fields.choose(random).unwrap();
    match random.random_range(0..12) {
        0 => (format!("{field}:*"), Box::new(move |it| text_of(it, field).is_some())),
        1 => {
            let tag = sample.tags.first().cloned().unwrap_or_default();
            (format!("tags:{tag:?}"), Box::new(move |it| it.tags.contains(&tag)))
        }
        2 => {
            let compare =
                move |it: &v1::Anchor| text_of(it, field)?.parse::<f64>().ok()?.partial_cmp(&3.0);
            (format!("{field}{sign}3"), Box::new(move |it| holds(compare(it))))
        }
        3 => (
            format!("quality {sign} 0.1"),
            Box::new(move |it| holds(it.quality.map(|it| it.total_cmp(&0.1)))),
        ),
        4 | 5 => {
            let field = *["create_time", "update_time", "expire_time"].choose(random).unwrap();
            let (seconds, nanos) = time_of(sample, field).unwrap_or_default();
            let nanos = nanos + i32::from(random.random_ratio(1, 4));
            let text = format!("{field} {sign} '{}'", Timestamp { seconds, nanos });
            (
                text,
                Box::new(move |it| holds(time_of(it, field).map(|it| it.cmp(&(seconds, nanos))))),
            )
        }
        6 => {
            let text = text_of(sample, field).map_or("", String::as_str);
            let part = String::from_iter(text.chars().take(2)).to_lowercase();
            let search =
                if part.is_empty() { "*".to_owned() } else { quoted(&part.to_uppercase()) };
            let expression = format!("{field}:{search}");
            let contains = move |value: &String| value.to_lowercase().contains(&part);
            (expression, Box::new(move |it| text_of(it, field).is_some_and(&contains)))
        }
        7 | 8 => list(random, sample, field),
        _ => {
            let text = text_of(sample, field).cloned().unwrap_or_default();
            (
                format!("{field} {sign} {}", quoted(&text)),
                Box::new(move |it| holds(text_of(it, field).map(|it| it.cmp(&text)))),
            )
        }
    }
}

/// A text in quotes, with the escapes that ask for the literal meaning of a number or a `*`.
fn quoted(text: &str) -> String {
    if text.parse::<f64>().is_ok() {
        return format!("'\\u{:04x}{}'", text.as_bytes()[0], &text[1..]);
    }
    format!("{text:?}").replace('*', r"\u002a")
}

fn list(random: &mut StdRng, sample: &v1::Anchor, field: &'static str) -> (String, Predicate) {
    let mut texts = vec![text_of(sample, field).cloned().unwrap_or_default()];
    texts.extend((0..random.random_range(0..9)).map(|_| random.random_range(0..200).to_string()));
    let number = *[None, None, Some(3.0), Some(-2.0)].choose(random).unwrap();
    let values = texts.iter().map(|it| quoted(it)).chain(number.map(|it| format!("{it}")));
    let expression = format!("{field} in ({})", Vec::from_iter(values).join(", "));
    let is_listed = move |value: &String| {
        texts.contains(value) || number.is_some_and(|number: f64| value.parse() == Ok(number))
    };
    (expression, Box::new(move |it| text_of(it, field).is_some_and(&is_listed)))
}
