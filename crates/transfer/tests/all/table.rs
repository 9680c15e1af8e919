//! CSV and TSV.

use meridian_transfer::{Backslashes, ReadOptions, Spaces, TableSyntax};
use meridian_types::Limits;

use crate::{assert_refused, by_id, check, input, rows, show};

fn rows_with(text: &str, table: TableSyntax) -> Vec<String> {
    show(check(input(text.as_bytes(), None), &ReadOptions { table, ..by_id() }).unwrap())
}

#[test]
fn spreadsheet_habits_do_not_change_the_rows() {
    let expected = [r#"007 {"id":"007","n":"a, b","x":"1.10"}"#, r#"8 {"id":"8","n":"","x":"2"}"#];
    for text in [
        "id,n,x\n007,\"a, b\",1.10\n8,,2",
        "id;n;x\n007;a, b;1.10\n8;;2\n",
        "id\tn\tx\n007\ta, b\t1.10\n8\t\t2\n",
        "id|n|x\n007|a, b|1.10\n8||2\n",
        "| id | n | x |\n|---|:--|--:|\n| 007 | a, b | 1.10 |\n| 8 | | 2 |\n",
        " id | n | x\n----+---+---\n 007 | a, b | 1.10\n 8 | | 2\n",
        "sep=:\nid:n:x\n007:a, b:1.10\n8::2\n",
        "\"id\",\"n\",\"x\"\r\n\"007\",\"a, b\",\"1.10\"\r\n\"8\",\"\",\"2\"\r\n",
        "id , n, x\n007, \"a, b\" , 1.10\n8, , 2\n",
        "id;n;x;\n\n007;a, b;1.10;\n  \n;;;\n8;;2;\n;;;\n",
        "[Stock] list, 2026\n\nid;n;x\n007;a, b;1.10\n8;;2\n",
        "Sorted by;id;\nid;n;x\n007;a, b;1.10\n8;;2\n",
        "id;n;x\n007;a, b;1.10\nid;n;x\n8;;2\n",
        "```csv\nid;n;x\n007;a, b;1.10\n8;;2\n```\n",
    ] {
        assert_eq!(rows(text), expected, "{text}");
    }
}

#[test]
fn names_and_quoted_text_are_kept() {
    assert_eq!(rows(",ID\n0,5\n"), [r#"5 {"column_1":"0","ID":"5"}"#]);
    assert_eq!(rows("id\n5\nid\n"), [r#"5 {"id":"5"}"#, r#"id {"id":"id"}"#]);
    let found = rows("id,t\n1,\" a\n\"\"b\"\"\"\n2,5\" disk\n3\n");
    assert_eq!(found[..2], [r#"1 {"id":"1","t":" a\n\"b\""}"#, r#"2 {"id":"2","t":"5\" disk"}"#]);
    assert_eq!(found[2], "5: the header has 2 columns, but this row has 1");
}

#[test]
fn doubtful_rows_fail_with_their_line() {
    let found = rows("id,n\n,kg\n1,2\n2,3,5\n3,\"Big\" Al\nTotal,5\n");
    let causes =
        ["2: the key column", "1 {", "4: the header has 2", "5: stray quote", "6: `Total`"];
    assert_eq!(found.len(), causes.len());
    assert!(found.iter().zip(causes).all(|(row, cause)| row.starts_with(cause)), "{found:?}");
}

#[test]
fn a_suspicious_key_is_imported_with_a_note() {
    for (key, note) in [("Total", "may be a row of totals"), ("1.2E+19", "is kept as written")] {
        let text = format!("id,n\ntea,1\n{key},1\n");
        let checked = check(input(text.as_bytes(), None), &by_id()).unwrap();
        assert!(checked.notes[1].starts_with("line 3: ") && checked.notes[1].contains(note));
        assert_eq!(show(checked).len(), 2);
    }
}

#[test]
fn an_ambiguous_table_gets_one_message_and_an_option_resolves_it() {
    assert_refused("code;name\n1;a\n", "a column `id`: line 1 has `code`, `name`");
    assert_refused("code,name\nFR,France\nID,Indonesia\n", "the header could be line 1");
    assert_refused("id,n,n\n1,2,3\n", "two columns are named `n`");
    assert_refused("ID,Id\n1,2\n", "--key could mean any of `ID`, `Id`");
    assert_refused("id:n\n1:2\n", "pass --separator");

    let (default, one) = (TableSyntax::default(), [r#"1 {"id":"1","n":"2"}"#]);
    let text = "made,today\nid,n\n1,2\n";
    assert_refused(text, "--header-line");
    assert_eq!(rows_with(text, TableSyntax { header_line: Some(2), ..default }), one);
    let text = "id,a;id\n1,2;3\n";
    assert_refused(text, "the separator could be `,` or `;`");
    let found = rows_with(text, TableSyntax { separator: Some(b';'), ..default });
    assert_eq!(found, [r#"3 {"id,a":"1,2","id":"3"}"#]);
    let text = "id\tn\n1\t\"a\n2\tb\n";
    assert_refused(text, "line 2: a quote is not closed");
    assert_eq!(rows_with(text, TableSyntax { no_quotes: true, ..default }).len(), 2);
}

#[test]
fn a_file_without_a_header_gets_its_names_from_an_option() {
    for text in ["1,Oslo\n2,Lima\n", "1\n2\n", "1,Oslo\n2,id\n"] {
        assert_refused(
            text,
            "no header row, which is cqlsh's default, name its columns with --columns",
        );
    }
    let read = |text: &str, columns: &str, header_line| {
        let columns = columns.split(',').map(str::to_owned).collect();
        let table = TableSyntax { header_line, ..TableSyntax::default() };
        let checked =
            check(input(text.as_bytes(), None), &ReadOptions { columns, table, ..by_id() });
        checked.map(show).map_err(|error| error.to_string())
    };
    let expected = [r#"1 {"id":"1","n":"a"}"#, r#"2 {"id":"2","n":"b, c"}"#];
    for (text, header_line) in [
        ("1,a\n2,\"b, c\"\n", None),
        ("\n1;a;\n2;b, c;\n", None),
        ("sep=:\n1:a\n2:b, c\n", None),
        ("ID\tN\n1\ta\n2\tb, c\n", None),
        ("Title,\nid,n\n1,a\n2,\"b, c\"\n", None),
        ("Title\ncode;name\n1;a\n2;b, c\n", Some(2)),
    ] {
        assert_eq!(read(text, "id,n", header_line).unwrap(), expected, "{text}");
    }
    assert_eq!(read("1\n2\n", "id", None).unwrap().len(), 2);
    for (text, columns, cause) in [
        ("1,a,b\n", "id,n", "line 1: --columns names 2, but the row has 3"),
        ("1,a\n", "id", "line 1: --columns names 1, but the row has 2"),
        ("1;a,b\n", "id,n", "the separator could be `,` or `;`"),
        ("n,id\na,1\n", "id,n", "looks like a header"),
        ("id,name\n1,a\n", "id,n", "looks like a header"),
        ("1,a\n", "code,n", "invalid --columns: no column is named `id`"),
        ("1,a\n", "id,id", "two columns are named `id`"),
    ] {
        let error = read(text, columns, None).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_second_table_is_not_read_with_the_first_header() {
    for text in ["id,a\n1,x\nid,b\n2,y\n", "id,a\nk,x\na,ID\ny,l\n"] {
        assert_refused(text, "line 3: a second header has other columns");
    }
    assert_refused("id,a\n1,x\nb,id,c\ny,2,z\n", "lines 1 and 3 both look like a header");
    let given = TableSyntax { header_line: Some(1), ..TableSyntax::default() };
    assert_eq!(rows_with("id,a\n1,x\nid,b\n", given)[1], r#"id {"id":"id","a":"b"}"#);
    for text in ["id,name\nFR,France\nID,Indonesia\n", "id,a,b\n1,x,y\n2,id,a\n"] {
        assert_eq!(rows(text).len(), 2);
    }
}

fn rows_in(text: &str, mode: Backslashes) -> Vec<String> {
    rows_with(text, TableSyntax { backslashes: Some(mode), ..TableSyntax::default() })
}

#[test]
fn an_escape_anywhere_in_the_file_needs_an_option() {
    let filler = format!("0,{}", "x".repeat(300_000));
    let text = ["id,t", &filler, r"1,D:\\logs", r#"2,"a \"b\", c""#, r#"3, 5\"\n"#].join("\r\n");
    assert_refused(&text, "line 3: a backslash may be an escape; pass --backslashes");
    let found = rows_in(&text, Backslashes::Escaped);
    assert_eq!(found[1], r#"1 {"id":"1","t":"D:\\logs"}"#);
    assert_eq!(found[2..], [r#"2 {"id":"2","t":"a \"b\", c"}"#, r#"3 {"id":"3","t":" 5\"\n"}"#]);
    // Read literally, this quote stays open until the row is too long.
    let rest = "2,x\n".repeat(Limits::DEFAULT.value_bytes / 4 + 1);
    assert_refused(format!("id,t\n1,\"a,\\\"\"\n{rest}"), "line 2: a backslash may be an escape");
}

#[test]
fn lone_backslashes_are_kept_with_a_note() {
    let checked = check(input(b"id,t\n1,D:\\temp\\new\\\n", None), &by_id()).unwrap();
    assert!(checked.notes[0].ends_with("backslashes are kept (see --backslashes)"));
    assert_eq!(show(checked), [r#"1 {"id":"1","t":"D:\\temp\\new\\"}"#]);
}

#[test]
fn backslashes_that_look_like_escapes_are_kept_on_request() {
    for (field, json) in [
        (r"\\host\share", r"\\\\host\\share"),
        (r#""D:\""#, r"D:\\"),
        (r#""[""a\""b""]""#, r#"[\"a\\\"b\"]"#),
        (r#"["a\"b"]"#, r#"[\"a\\\"b\"]"#),
    ] {
        let text = format!("id,t\n1,{field}\n2,x\n");
        assert_refused(&text, "line 2: a backslash may be an escape");
        let found = rows_in(&text, Backslashes::Literal);
        assert_eq!(found[0], format!(r#"1 {{"id":"1","t":"{json}"}}"#));
    }
}

#[test]
fn each_mode_removes_its_levels_of_escapes() {
    let text = ["id,t", r"1,a\\\\b\\n\\xa0"].join("\n");
    for (mode, json) in [
        (Backslashes::Literal, r"a\\\\\\\\b\\\\n\\\\xa0"),
        (Backslashes::Escaped, r"a\\\\b\\n\\xa0"),
        (Backslashes::EscapedTwice, "a\\\\b\\n\u{a0}"),
    ] {
        assert_eq!(rows_in(&text, mode), [format!(r#"1 {{"id":"1","t":"{json}"}}"#)]);
    }
}

#[test]
fn spaces_around_a_value_are_padding_only_if_the_header_has_them_too() {
    for text in ["id,n\n1, a\n", "id,n\n1,a \n", "id,n\n 1,a\n", "id;n\n1;\ta\n", "id,n \n1, a\n"] {
        assert_refused(text, "line 2: a value has spaces around it");
    }
    for text in ["id, n\n1, a\n", "id,n \r\n1,a \r\n", "id,n\n1, \"a\" \n"] {
        assert_eq!(rows(text), [r#"1 {"id":"1","n":"a"}"#], "{text}");
    }
    let read = |spaces| {
        let syntax = TableSyntax { spaces: Some(spaces), ..TableSyntax::default() };
        rows_with("id,n\r\n  \r\n 1,  a \r\n2, \r\n3, \"b\"", syntax)
    };
    let last = r#"3 {"id":"3","n":"b"}"#;
    let kept = [r#" 1 {"id":" 1","n":"  a "}"#, r#"2 {"id":"2","n":" "}"#, last];
    assert_eq!(read(Spaces::Keep), kept);
    assert_eq!(read(Spaces::Trim), [r#"1 {"id":"1","n":"a"}"#, r#"2 {"id":"2","n":""}"#, last]);
}
