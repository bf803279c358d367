//! What must hold for any file, however damaged.

use std::io::Cursor;

use anchorhold_files::{Error, FileFormat, Input, Options, Reader, Row, survey};

/// Reads a file as `import` does. Its length chooses the flags, so that a corpus stays plain files.
///
/// # Panics
/// If a reader panics, a second pass gives other rows, or a message holds a control character.
pub fn check(bytes: &[u8], formats: &[FileFormat], list: &str) {
    let choice: usize = bytes.len();
    let format: Option<FileFormat> = formats.get(choice % (formats.len() + 1)).copied();
    let mut options = Options { format, ..Options::default() };
    options.mapping.list = choice.is_multiple_of(7).then(|| list.to_owned());
    if choice.is_multiple_of(5) {
        options.mapping.updates = true;
        options.mapping.columns.push(("alias".to_owned(), "name".to_owned()));
    }
    let open = || Ok(Box::new(Cursor::new(bytes)) as Box<dyn Input>);
    let read = survey(open, &options, |rows| rows.collect::<Result<Vec<Row>, Error>>());
    let (rows, survey) = match read {
        Ok(read) => read,
        Err(error) => return check_message(&error.to_string()),
    };
    survey.notices.iter().for_each(|notice| check_message(notice));
    rows.iter().filter_map(|row| row.anchor.as_ref().err()).for_each(|it| check_message(it));
    let mut again =
        Reader::new(Box::new(Cursor::new(bytes)), &options, &survey.plan).expect("it was opened");
    assert!(again.by_ref().map(Result::ok).eq(rows.into_iter().map(Some)));
    assert_eq!(again.digest(), survey.digest);
}

fn check_message(message: &str) {
    assert!(!message.contains(char::is_control), "{message:?}");
}
