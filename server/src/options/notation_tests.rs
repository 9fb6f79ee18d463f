//! Checks that a value means the same in a flag, a variable and a file.

use super::tests::read;

#[test]
fn every_source_accepts_the_same_notation() {
    let home = std::env::home_dir().expect("a home directory").display().to_string();
    for (flag, written, meant) in [
        ("data-dir", "~/data", format!("{home}/data").as_str()),
        ("tls-dir", " \"$HOME/tls\"\r", &format!("{home}/tls")),
        ("wal-dirs", "'~/a, /b,'", &format!("{home}/a,/b")),
        ("peers", "1=a:1\n2=b:1\n", "1=a:1,2=b:1"),
        ("zone", "\"a\"", "a"),
        ("pin", "Yes", "true"),
        ("admin", "OFF", "off"),
        ("log-format", "JSON", "json"),
        ("groups", "'1_000'", "1000"),
        ("maxmemory", "\"1 GiB\"", "1073741824.0"),
        ("retain-bytes", "1mb", "1048576"),
        ("proposal-timeout-ms", "1.5s", "1500"),
        ("busy-poll-us", "1ms", "1000"),
    ] {
        let expected = format!("{:?}", read(&[&format!("--{flag}={meant}")], &[], None).expect(meant));
        let variable = format!("RAFTYARD_{}", flag.replace('-', "_").to_uppercase());
        for options in [
            read(&[&format!("--{flag}={written}")], &[], None),
            read(&[], &[(&variable, written)], None),
            read(&[], &[], Some(&format!("{flag} = {written:?}"))),
        ] {
            assert_eq!(format!("{:?}", options.expect(written)), expected);
        }
    }
    let options = read(&["--pin"], &[], Some("join = ['a:1', 'b:1']")).expect("valid");
    assert_eq!((options.node.pin, options.join.len()), (true, 2));
    assert!(read(&[], &[], Some("data_dir = '/a'\ndata-dir = '/b'")).expect_err("ambiguous").contains("set twice"));
}

#[test]
fn a_relative_path_in_a_file_keeps_its_meaning_and_causes_a_warning() {
    let options = read(&["--tls-dir=certs"], &[], Some("data_dir = 'data'")).expect("valid");
    assert_eq!((options.node.data_dir.to_str(), options.warnings.len()), (Some("data"), 1));
    assert!(options.warnings[0].contains("data_dir: \"data\" is relative to the working directory"));
}

#[test]
fn a_suspicious_password_file_keeps_its_meaning_and_causes_a_warning() {
    let utf16 = |encode: fn(u16) -> [u8; 2]| Vec::from_iter("\u{feff}s3cret\r\n".encode_utf16().flat_map(encode));
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (bytes, password, warning) in [
        (&b"\xef\xbb\xbf s3cret\r\n\r\n"[..], "s3cret", ""),
        (&utf16(u16::to_le_bytes), "s3cret", ""),
        (&utf16(u16::to_be_bytes), "s3cret", ""),
        (b"#s3cret=\n", "#s3cret=", ""),
        (b"# s3cret\nother\n", "# s3cret", "looks like a comment"),
        (b"s3cret\nother\n", "s3cret", "other lines are ignored"),
        (b"s3cret # old", "s3cret # old", "end in a comment"),
        (b"'s3cret'", "'s3cret'", "quotes"),
        (b"RAFTYARD_PASSWORD=s3cret", "RAFTYARD_PASSWORD=s3cret", "like a setting"),
        (b"a\0b\0", "a\0b\0", "invisible"),
    ] {
        std::fs::write(&file, bytes).expect("written");
        let options = read(&["--password-file", &file.path().to_string_lossy()], &[], None).expect(password);
        assert_eq!(options.credentials.client.current.expect("a password").reveal(), password);
        let warnings = options.warnings.concat();
        assert_eq!(warnings.is_empty(), warning.is_empty(), "{password}");
        assert!(warnings.contains(warning) && !warnings.contains("s3cret"), "{warnings}");
    }
}
