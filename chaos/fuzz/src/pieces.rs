//! Splits one input into several messages, each with a one-byte kind, a two-byte length and a body.
//! A truncated final message becomes a shorter piece, so that every input is usable.

/// One message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// A tag that the target interprets.
    pub kind: u8,
    pub bytes: &'a [u8],
}

/// Splits an input into pieces.
pub fn cut(mut input: &[u8]) -> impl Iterator<Item = Piece<'_>> {
    std::iter::from_fn(move || {
        let [kind, high, low, rest @ ..] = input else {
            return None;
        };
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(rest.len());
        let (bytes, rest) = rest.split_at(length);
        input = rest;
        Some(Piece { kind: *kind, bytes })
    })
}

/// Builds the input that splits into these pieces, omitting any that is too long.
pub fn join<'a>(pieces: impl IntoIterator<Item = (u8, &'a [u8])>) -> Vec<u8> {
    let mut input = Vec::new();
    for (kind, bytes) in pieces {
        if let Ok(length) = u16::try_from(bytes.len()) {
            input.push(kind);
            input.extend(length.to_be_bytes());
            input.extend(bytes);
        }
    }
    input
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_pieces_are_split_again() {
        let input = join([(7, &b"seven"[..]), (0, &b""[..]), (255, &b"x"[..])]);
        let kinds: Vec<_> = cut(&input).map(|piece| (piece.kind, piece.bytes)).collect();
        assert_eq!(kinds, [(7, &b"seven"[..]), (0, b""), (255, b"x")]);
        let short: Vec<_> = cut(&input[..6]).map(|piece| piece.bytes).collect();
        assert_eq!(short, [&b"sev"[..]]);
    }
}
