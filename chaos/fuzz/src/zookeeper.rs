//! Fuzzes ZooKeeper client messages and stored variables. Each is parsed or rejected, and every
//! response has its declared length.

use caprock_zookeeper::answer::Directory;
use caprock_zookeeper::request::{Connect, Request};
use caprock_zookeeper::state::decode_znode;
use caprock_zookeeper::wire::Writer;

/// Parses the input as a variable, as a connect message and as a request.
pub fn run(input: &[u8]) {
    if let Ok((variable, _)) = decode_znode("/a", input) {
        assert!(variable.value.len() < input.len());
    }
    let directory = Directory {
        change: 9,
        entries: [7, 9].map(|number| (number, "{}".to_owned())).into(),
    };
    if let Ok(connect) = Connect::read(input) {
        check(&directory.connected(&connect, 1));
    }
    if let Ok(request) = Request::read(input) {
        let answers = directory.answer(&request);
        assert!(!answers.is_empty());
        for answer in answers {
            check(&answer);
        }
    }
}

fn check(answer: &[u8]) {
    let (length, rest) = answer.split_first_chunk::<4>().expect("a length");
    assert_eq!(usize::try_from(i32::from_be_bytes(*length)), Ok(rest.len()));
}

/// Returns a first message, one of each operation that detectors use, and a variable.
pub fn seeds() -> Vec<Vec<u8>> {
    let connect = Writer::default()
        .int(0)
        .long(0)
        .int(10_000)
        .long(0)
        .buffer(&[0; 16]);
    let mut messages = vec![connect.bool(true)];
    for operation in [1, 3, 4, 6, 8, 9, 11, 12, -11] {
        let path = Writer::default()
            .int(1)
            .int(operation)
            .buffer(b"/mesos/json.info_0000000007");
        messages.push(path.bool(true));
    }
    let watches = Writer::default().int(-8).int(101).long(3).int(0).int(0);
    messages.push(watches.int(1).buffer(b"/mesos"));
    let variable = [&b"\x0a\x01a\x12\x10"[..], &[7; 16], b"\x1a\x01v"].concat();
    let znode = Writer::default().buffer(&variable);
    messages.push(znode.long(1).long(2).long(0).long(0).int(3));
    // Strip the length prefixes.
    let bytes = messages
        .into_iter()
        .map(|message| message.framed().split_off(4));
    bytes.collect()
}
