//! Reads the fields of an X.509 certificate (RFC 5280, 4.1) that say whose it is and until when.
//! Its signatures are for rustls to check.

use std::net::IpAddr;
use std::time::SystemTime;

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, BERReaderSeq, Tag, TagClass};

const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const ALTERNATIVE_NAMES: &[u64] = &[2, 5, 29, 17];

/// One of the names that a certificate is for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Host(String),
    Address(IpAddr),
    Uri(String),
    Mail(String),
}

#[derive(Debug)]
pub(crate) struct Fields {
    pub(crate) serial: Vec<u8>,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
    pub(crate) common_name: Option<String>,
    pub(crate) names: Vec<Name>,
}

impl Fields {
    pub(crate) fn read(der: &[u8]) -> ASN1Result<Self> {
        yasna::parse_der(der, |reader| {
            reader.read_sequence(|certificate| {
                let fields = certificate.next().read_sequence(signed)?;
                skip(certificate, 2)?;
                Ok(fields)
            })
        })
    }
}

fn signed(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Fields> {
    fields
        .read_optional(|version| version.read_tagged(Tag::context(0), |number| number.read_u8()))?;
    let (serial, _) = fields.next().read_bigint_bytes()?;
    skip(fields, 2)?;
    let (not_before, not_after) = fields
        .next()
        .read_sequence(|dates| Ok((time(dates.next())?, time(dates.next())?)))?;
    let common_name = common_name(fields.next())?;
    skip(fields, 1)?;
    for id in [1, 2] {
        fields.read_optional(|id_of| {
            id_of.read_tagged_implicit(Tag::context(id), |bits| skip_bits(bits))
        })?;
    }
    let names = fields.read_optional(|extensions| {
        extensions.read_tagged(Tag::context(3), |extensions| alternative_names(extensions))
    })?;
    Ok(Fields {
        serial,
        not_before,
        not_after,
        common_name,
        names: names.unwrap_or_default(),
    })
}

fn skip(fields: &mut BERReaderSeq<'_, '_>, count: usize) -> ASN1Result<()> {
    (0..count).try_for_each(|_| fields.next().read_der().map(drop))
}

fn skip_bits(bits: BERReader<'_, '_>) -> ASN1Result<()> {
    bits.read_bitvec_bytes().map(drop)
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<SystemTime> {
    Ok(match reader.lookahead_tag()? {
        TAG_UTCTIME => (*reader.read_utctime()?.datetime()).into(),
        _ => (*reader.read_generalized_time()?.datetime()).into(),
    })
}

/// The first common name of a subject, if it is text.
fn common_name(subject: BERReader<'_, '_>) -> ASN1Result<Option<String>> {
    let mut found = None;
    subject.read_sequence_of(|attributes| {
        attributes.read_set_of(|attribute| {
            attribute.read_sequence(|parts| {
                let kind = parts.next().read_oid()?;
                let value = parts.next().read_tagged_der()?;
                if found.is_none() && kind.components().as_slice() == COMMON_NAME {
                    found = String::from_utf8(value.value().to_owned()).ok();
                }
                Ok(())
            })
        })
    })?;
    Ok(found)
}

fn alternative_names(extensions: BERReader<'_, '_>) -> ASN1Result<Vec<Name>> {
    let mut names = Vec::new();
    extensions.read_sequence_of(|extension| {
        extension.read_sequence(|parts| {
            let kind = parts.next().read_oid()?;
            parts.read_optional(|critical| critical.read_bool())?;
            let value = parts.next().read_bytes()?;
            if kind.components().as_slice() == ALTERNATIVE_NAMES {
                names.extend(general_names(&value)?);
            }
            Ok(())
        })
    })?;
    Ok(names)
}

fn general_names(der: &[u8]) -> ASN1Result<Vec<Name>> {
    let mut names = Vec::new();
    yasna::parse_der(der, |reader| {
        reader.read_sequence_of(|name| {
            let value = name.read_tagged_der()?;
            let tag = value.tag();
            if tag.tag_class != TagClass::ContextSpecific {
                return Err(ASN1Error::new(ASN1ErrorKind::Invalid));
            }
            let invalid = || ASN1Error::new(ASN1ErrorKind::Invalid);
            let text = || String::from_utf8(value.value().to_owned()).map_err(|_| invalid());
            names.extend(match tag.tag_number {
                1 => Some(Name::Mail(text()?)),
                2 => Some(Name::Host(text()?)),
                6 => Some(Name::Uri(text()?)),
                7 => Some(Name::Address(address(value.value()).ok_or_else(invalid)?)),
                _ => None,
            });
            Ok(())
        })
    })?;
    Ok(names)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
