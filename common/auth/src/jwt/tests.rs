//! Tokens are accepted only with a known key and the expected claims.

use std::collections::BTreeSet;

use hmac::{Hmac, KeyInit, Mac};
use serde_json::json;

use super::*;

const EXPECTED: Expected<'_> = Expected {
    issuer: "https://id.example",
    audience: "caprock",
    now: 1000,
};

fn claims() -> Value {
    json!({"iss": "https://id.example", "aud": ["other", "caprock"], "exp": 1001, "sub": "ann"})
}

#[test]
fn every_standard_claim_is_checked() {
    let key = SigningKey::generate().unwrap();
    let verify = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        let token = key.sign(&claims).unwrap();
        KeySet::of([&key]).verify::<Value>(&token, EXPECTED).err()
    };
    assert_eq!(verify("nbf", json!(1060)), None);
    for (name, value, rejected) in [
        ("iss", json!("https://id.example/"), Rejected::Issuer),
        ("aud", json!("other"), Rejected::Audience),
        ("aud", json!(null), Rejected::Malformed),
        ("exp", json!(1000), Rejected::Expired),
        ("exp", json!(null), Rejected::Malformed),
        ("nbf", json!(1061), Rejected::NotYetValid),
        ("iat", json!(1061), Rejected::NotYetValid),
    ] {
        assert_eq!(verify(name, value), Some(rejected), "{name}");
    }
}

#[test]
fn rsa_key_survives_storage_and_signs_with_rs256() {
    let key = SigningKey::generate_rsa().unwrap();
    let restored = SigningKey::from_pkcs8(key.pkcs8()).unwrap();
    let token = restored.sign(&claims()).unwrap();
    assert_eq!(
        jsonwebtoken::decode_header(&token).unwrap().alg,
        Algorithm::RS256
    );
    let published = serde_json::to_value(KeySet::of([&key])).unwrap();
    let fields = BTreeSet::from_iter(published["keys"][0].as_object().unwrap().keys());
    assert_eq!(
        Vec::from_iter(fields),
        ["alg", "e", "kid", "kty", "n", "use"]
    );
    let keys: KeySet = serde_json::from_value(published).unwrap();
    assert_eq!(keys.verify::<Value>(&token, EXPECTED), Ok(claims()));
}

#[test]
fn only_signatures_of_published_keys_are_accepted() {
    let [key, other] = [(); 2].map(|()| SigningKey::generate().unwrap());
    let published = serde_json::to_string(&KeySet::of([&key])).unwrap();
    let keys: KeySet = serde_json::from_str(&published).unwrap();
    let verify = |token: &str| keys.verify::<Value>(token, EXPECTED);
    let restored = SigningKey::from_pkcs8(key.pkcs8()).unwrap();
    assert_eq!(verify(&restored.sign(&claims()).unwrap()), Ok(claims()));
    let foreign = other.sign(&claims()).unwrap();
    assert_eq!(verify(&foreign), Err(Rejected::UnknownKey));

    let encode = |part: Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let signed = |alg| {
        [json!({"alg": alg, "kid": key.id()}), claims()]
            .map(encode)
            .join(".")
    };
    let signature = foreign.rsplit('.').next().unwrap();
    for alg in ["ES256", "RS256"] {
        let token = format!("{}.{signature}", signed(alg));
        assert_eq!(verify(&token), Err(Rejected::Signature));
    }
    let unsigned = format!("{}.", signed("none"));
    assert_eq!(verify(&unsigned), Err(Rejected::Algorithm));
    let public = crypto::key_pair(key.pkcs8()).unwrap();
    let mac = Hmac::<Sha256>::new_from_slice(public.public_key().as_ref()).unwrap();
    let code = mac.chain_update(signed("HS256")).finalize().into_bytes();
    let token = format!("{}.{}", signed("HS256"), URL_SAFE_NO_PAD.encode(code));
    assert_eq!(verify(&token), Err(Rejected::Algorithm));
    assert_eq!(verify("a.b.c"), Err(Rejected::Malformed));
}

#[test]
fn keys_that_cannot_verify_are_skipped() {
    let keys: KeySet = serde_json::from_value(json!({"keys": [
        {"kty": "oct", "k": "c2VjcmV0"},
        {"kty": "RSA", "use": "enc", "n": "AQAB", "e": "AQAB"},
        {"kty": "AKP", "alg": "ML-DSA-44", "pub": "AQAB"},
        7,
    ]}))
    .unwrap();
    assert!(keys.is_empty());
}
