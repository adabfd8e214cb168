//! Runs streams over a model of a link with an unbounded queue.

use std::collections::BTreeSet;

use super::*;

/// Sends what a link carries in 20 s through its unbounded queue. Returns the duration and the
/// longest time that a piece spent in the queue.
fn transfer(bytes_per_second: u32, round_trip: Duration) -> (Duration, Duration) {
    transfer_with(bytes_per_second, |arrival| arrival + round_trip)
}

/// `confirmed` maps the time at which a piece has crossed the link to that of its receipt.
fn transfer_with(
    bytes_per_second: u32,
    confirmed: impl Fn(Duration) -> Duration,
) -> (Duration, Duration) {
    let start = Instant::now();
    let (mut now, mut link_free, mut longest_wait) = (start, start, Duration::ZERO);
    let mut rest = Bytes::from(vec![0; bytes_per_second as usize * 20]);
    let mut flow = Flow::new(&Uplink::default(), now);
    let (mut receipts, mut received) = (VecDeque::new(), 0);
    loop {
        while flow.has_room() && !rest.is_empty() {
            let bytes = flow.next_piece(&mut rest, now).bytes.len();
            longest_wait = longest_wait.max(link_free.duration_since(now));
            link_free = link_free.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
            receipts.push_back(start + confirmed(link_free - start));
        }
        let Some(at) = receipts.pop_front() else {
            return (now - start, longest_wait);
        };
        assert!(at < flow.deadline(Duration::from_millis(900)).unwrap().0);
        (now, received) = (at, received + 1);
        flow.confirm(received, now);
    }
}

#[test]
fn transfer_fills_the_link_and_keeps_its_queue_short() {
    for (mbit, round_trip_ms) in [(2, 1), (2, 80), (20, 1), (20, 40), (20, 150), (100, 40)] {
        let (took, wait) = transfer(mbit * 125_000, Duration::from_millis(round_trip_ms));
        let case = format!("{mbit} Mbit/s, {round_trip_ms} ms: {took:?}, {wait:?}");
        assert!(took < Duration::from_secs(22), "{case}");
        assert!(wait < Duration::from_millis(120), "{case}");
    }
}

/// Sends three seconds of a shared link's capacity on each stream. Each stream starts `stagger`
/// after the previous one. Returns the duration and the longest time that a piece was queued.
fn share_link(streams: u32, bytes_per_second: u32, stagger: Duration) -> (Duration, Duration) {
    let (start, uplink) = (Instant::now(), Uplink::default());
    let data = Bytes::from(vec![0; bytes_per_second as usize * 3]);
    let stream = |_| (Flow::new(&uplink, start), data.clone(), 0);
    let mut senders = Vec::from_iter((0..streams).map(stream));
    // An event is the start of a stream, or the receipt for one of its pieces.
    let mut events = BTreeSet::from_iter((0..streams).map(|it| (start + stagger * it, it, false)));
    let (mut link_free, mut longest_wait) = (start, Duration::ZERO);
    while let Some((now, index, is_receipt)) = events.pop_first() {
        let (flow, rest, received) = &mut senders[index as usize];
        *received += u64::from(is_receipt);
        flow.confirm(*received, now);
        while flow.has_room() && !rest.is_empty() {
            let bytes = flow.next_piece(rest, now).bytes.len();
            longest_wait = longest_wait.max(link_free.duration_since(now));
            link_free = link_free.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
            events.insert((link_free + Duration::from_millis(10), index, true));
        }
    }
    assert!(senders.iter().all(|(_, rest, _)| rest.is_empty()));
    (link_free - start, longest_wait)
}

#[test]
fn streams_that_share_a_link_fill_it_and_keep_its_queue_short() {
    for streams in [2, 4, 6, 8] {
        for (rate, stagger_ms) in [
            (500_000, 0),
            (500_000, 400),
            (2_000_000, 0),
            (2_000_000, 400),
        ] {
            let (took, wait) = share_link(streams, rate, Duration::from_millis(stagger_ms));
            let case = format!("{streams} streams, {rate} B/s, {stagger_ms}: {took:?}, {wait:?}");
            assert!(took < Duration::from_millis(3_100) * streams, "{case}");
            assert!(wait < Duration::from_millis(175), "{case}");
        }
    }
}

#[test]
fn receiver_that_pauses_briefly_does_not_slow_the_transfer_much() {
    // The receiver confirms nothing during the first 120 ms of every 200 ms.
    let (took, _) = transfer_with(2_500_000, |arrival| {
        let phase = Duration::from_millis(arrival.as_millis() as u64 % 200);
        arrival + Duration::from_millis(40) + Duration::from_millis(120).saturating_sub(phase)
    });
    assert!(took < Duration::from_secs(32), "{took:?}");
}

#[test]
fn transfer_recovers_when_the_path_becomes_longer() {
    let (took, _) = transfer_with(2_500_000, |arrival| {
        let is_congested = arrival > Duration::from_secs(2);
        arrival + Duration::from_millis(if is_congested { 200 } else { 40 })
    });
    assert!(took < Duration::from_secs(40), "{took:?}");
}

#[test]
fn very_slow_link_does_not_time_out() {
    let (took, _) = transfer(8_000, Duration::from_millis(300));
    assert!(took < Duration::from_secs(22), "{took:?}");
}

#[test]
fn only_new_confirmations_postpone_the_deadline() {
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    let mut flow = Flow::new(&Uplink::default(), start);
    let mut rest = Bytes::from(vec![0; 1 << 20]);
    assert_eq!(flow.deadline(second), None);
    flow.next_piece(&mut rest, start);
    flow.next_piece(&mut rest, start);
    flow.confirm(1, start + second);
    flow.confirm(1, start + second * 3);
    let expected = (start + second + BULK_TIMEOUT, BULK_TIMEOUT);
    assert_eq!(flow.deadline(second), Some(expected));
}
