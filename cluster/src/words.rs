//! What a process said of its own end.

/// Characters that are shown of it.
const WORDS_MAX: usize = 400;

/// A process's latest panic with its message, or the exit message that follows it. Without a panic,
/// its last line that is no record in JSON; `None` if there is none.
pub fn last_words(log: &str) -> Option<String> {
    let is_said = |line: &&str| !line.trim().is_empty() && !line.starts_with('{');
    let lines: Vec<&str> = log.lines().filter(is_said).collect();
    let is_panic = |line: &&str| line.starts_with("thread '") && line.contains("panicked at");
    let is_exit = |line: &&str| line.starts_with("anchorhold: ") || line.starts_with("error: ");
    let words = match lines.iter().rposition(is_panic) {
        Some(panic) => {
            // A node goes on after a panic of the state engine, and may end for another reason.
            let start = panic + lines[panic..].iter().rposition(is_exit).unwrap_or(0);
            // Behind the message stands how to see more.
            let message = lines[start..].iter().copied();
            message.take_while(|line| !line.starts_with("note: ")).collect::<Vec<_>>().join(" ")
        }
        None => (*lines.last()?).to_owned(),
    };
    Some(words.chars().take(WORDS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_with_its_message_and_not_with_the_note_behind_it() {
        let log = "error: earlier\n\
                   \n\
                   thread 'main' (7) panicked at src/lib.rs:1:2:\n\
                   {\"level\":\"INFO\",\"message\":\"another thread\"}\n\
                   no luck\n\
                   note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n";
        let words = "thread 'main' (7) panicked at src/lib.rs:1:2: no luck";
        assert_eq!(last_words(log).as_deref(), Some(words));
    }

    #[test]
    fn a_panic_that_the_node_survived_does_not_hide_why_it_ended() {
        let panic = "thread 'main' (7) panicked at sled-0.34.7/src/lib.rs:1:2:\nno luck\n";
        for end in ["anchorhold: stopped: the disk failed", "error: the address is in use"] {
            let log = format!("{panic}note: run with a backtrace\n{end}\n");
            assert_eq!(last_words(&log).as_deref(), Some(end));
            let words = last_words(&format!("{end}\n{panic}")).unwrap();
            assert!(words.starts_with("thread 'main' (7) panicked"), "{words}");
        }
    }

    #[test]
    fn without_a_panic_the_last_line_counts_that_is_no_record() {
        let record = "{\"level\":\"WARN\",\"reason\":\"the engine panicked at its start\"}";
        let log = format!("{record}\nanchorhold: stopped: the disk failed\n{record}\n\n");
        assert_eq!(last_words(&log).as_deref(), Some("anchorhold: stopped: the disk failed"));
        assert_eq!(last_words(record), None);
    }
}
