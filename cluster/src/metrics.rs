//! What a node serves at `/metrics`, in Prometheus' text format.

/// The metrics of one node at one moment.
#[derive(Clone, Debug)]
pub struct Metrics(pub(crate) String);

impl Metrics {
    /// The sum of a counter or gauge over its labels, as a whole number; `None` if it has no sample.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "for counts, which are whole and not negative"
    )]
    pub fn sum(&self, name: &str) -> Option<u64> {
        let samples = self.0.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            let value = match rest.strip_prefix('{') {
                Some(labelled) => labelled.rsplit_once('}')?.1,
                None => rest.strip_prefix(' ')?,
            };
            value.trim().parse::<f64>().ok()
        });
        samples.reduce(|sum, sample| sum + sample).map(|sum| sum as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_summed_over_its_labels_and_not_over_its_namesakes() {
        let text = "# HELP a_total x\na_total 3\nb_total{k=\"v\"} 4\nb_total{k=\"} w\"} 5\na_total_more 9\n";
        let metrics = Metrics(text.to_owned());
        assert_eq!(metrics.sum("a_total"), Some(3));
        assert_eq!(metrics.sum("b_total"), Some(9));
        assert_eq!(metrics.sum("c_total"), None);
    }
}
