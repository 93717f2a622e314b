//! Tokens of all algorithms, and forged ones.

use std::fs;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PSS_SHA256, RsaKeyPair, RsaPssSaltLength};
use rcgen::{KeyPair, SignatureAlgorithm};
use tempfile::TempDir;

use super::*;

const NOW: Duration = Duration::from_secs(1_700_000_000);

fn ann() -> Author {
    Author { username: "ann".into(), revision: 7 }
}

/// Writes a new pair of keys into files, and returns the options that name them.
fn pair(directory: &TempDir, name: &str, algorithm: &'static SignatureAlgorithm) -> [String; 2] {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let paths = ["key", "pub"].map(|kind| directory.path().join(format!("{name}.{kind}")));
    fs::write(&paths[0], key.serialize_pem()).unwrap();
    fs::write(&paths[1], key.public_key_pem()).unwrap();
    [format!("priv-key={}", paths[0].display()), format!("pub-key={}", paths[1].display())]
}

fn secret(directory: &TempDir, content: &[u8]) -> String {
    let path = directory.path().join("secret");
    fs::write(&path, content).unwrap();
    format!("priv-key={}", path.display())
}

fn payload(json: &str) -> String {
    BASE64.encode(json)
}

#[test]
fn members_with_the_public_key_accept_tokens_of_those_with_the_private_one() {
    let directory = tempfile::tempdir().unwrap();
    for (method, algorithm) in [
        ("RS256", &rcgen::PKCS_RSA_SHA256),
        ("RS384", &rcgen::PKCS_RSA_SHA384),
        ("RS512", &rcgen::PKCS_RSA_SHA512),
        ("PS256", &rcgen::PKCS_RSA_SHA256),
        ("PS384", &rcgen::PKCS_RSA_SHA384),
        ("PS512", &rcgen::PKCS_RSA_SHA512),
        ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("ES512", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("EdDSA", &rcgen::PKCS_ED25519),
    ] {
        let [private, public] = pair(&directory, method, algorithm);
        let signing = WebTokens::new(&format!("sign-method={method},{private}")).unwrap();
        let both = WebTokens::new(&format!("{private},{public},sign-method={method}")).unwrap();
        let verifying = WebTokens::new(&format!("sign-method={method},{public}")).unwrap();
        let token = signing.signed(&ann(), NOW).unwrap();
        for tokens in [&signing, &both, &verifying] {
            assert_eq!(tokens.checked(&token, NOW).unwrap(), ann(), "{method}");
            assert_eq!(tokens.checked(&token, NOW).unwrap(), ann(), "{method}, again");
        }
        assert!(verifying.sign(&ann()).is_err());
        let [_, other] = pair(&directory, "other", algorithm);
        let mismatch = WebTokens::new(&format!("sign-method={method},{private},{other}"));
        assert!(matches!(mismatch, Err(Error::KeyMismatch)), "{method}");
        let other = WebTokens::new(&format!("sign-method={method},{other}")).unwrap();
        assert_eq!(other.checked(&token, NOW).unwrap_err(), "its signature is wrong");
    }
}

#[test]
fn the_token_of_the_standard_is_accepted() {
    // RFC 7515, appendix A.1, has no user. This one was made by the Python library PyJWT, with the same key.
    let directory = tempfile::tempdir().unwrap();
    let options =
        format!("sign-method=HS256,{}", secret(&directory, b"a secret of thirty-two characters"));
    let tokens = WebTokens::new(&options).unwrap();
    let token = include_str!("../../testdata/token_hs256.txt").trim();
    assert_eq!(tokens.checked(token, NOW).unwrap(), ann());
}

#[test]
fn a_token_is_valid_until_it_expires() {
    let directory = tempfile::tempdir().unwrap();
    let key = secret(&directory, b"secret");
    let tokens = WebTokens::new(&format!("sign-method=HS512,ttl=1m30s,{key}")).unwrap();
    let token = tokens.signed(&ann(), NOW).unwrap();
    assert!(tokens.checked(&token, NOW + Duration::from_secs(89)).is_ok());
    for _ in 0..2 {
        let late = tokens.checked(&token, NOW + Duration::from_secs(90));
        assert_eq!(late.unwrap_err(), "it has expired");
    }
    assert!(tokens.checked(&token, NOW).is_ok(), "the clock was set back");
}

#[test]
fn forged_tokens_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let [private, public] = pair(&directory, "rsa", &rcgen::PKCS_RSA_SHA256);
    let tokens = WebTokens::new(&format!("sign-method=RS256,{private}")).unwrap();
    let valid = tokens.signed(&ann(), NOW).unwrap();
    let [header, claims, signature]: [&str; 3] =
        valid.split('.').collect::<Vec<_>>().try_into().unwrap();
    // The public key as the secret of another algorithm.
    let public = public.replace("pub-key=", "priv-key=");
    let confused = WebTokens::new(&format!("sign-method=HS256,{public}")).unwrap();
    let confused = confused.signed(&ann(), NOW).unwrap();
    let none = payload(r#"{"alg":"none","typ":"JWT"}"#);
    let root = payload(r#"{"username":"root","revision":7}"#);
    for forged in [
        String::new(),
        "..".to_owned(),
        confused.clone(),
        format!("{header}.{}", confused.split_once('.').unwrap().1),
        format!("{none}.{claims}."),
        format!("{none}.{claims}.{signature}"),
        format!("{header}.{root}.{signature}"),
        format!("{header}.{claims}"),
        format!("{header}.{claims}.{signature}A"),
        format!("{valid}.{signature}"),
        format!("{valid}="),
    ] {
        let start: String = forged.chars().take(200).collect();
        assert!(tokens.checked(&forged, NOW).is_err(), "{start}");
    }
    assert!(tokens.checked(&valid, NOW).is_ok());
}

/// CVE-2025-30204: millions of dots took as many times the memory.
#[test]
fn long_tokens_are_refused_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let [private, _public] = pair(&directory, "rsa", &rcgen::PKCS_RSA_SHA256);
    let tokens = WebTokens::new(&format!("sign-method=RS256,{private}")).unwrap();
    assert_eq!(tokens.checked(&".".repeat(1 << 20), NOW), Err("it is too long".to_owned()));
}

#[test]
fn tokens_of_others_need_a_user_and_a_revision() {
    let directory = tempfile::tempdir().unwrap();
    let key = secret(&directory, b"secret");
    let tokens = WebTokens::new(&format!("sign-method=HS256,{key}")).unwrap();
    let checked = |claims: &str| {
        let message = format!("{}.{}", payload(r#"{"alg":"HS256"}"#), payload(claims));
        let signature = BASE64.encode(tokens.keys.sign(message.as_bytes()).unwrap());
        tokens.checked(&format!("{message}.{signature}"), NOW)
    };
    assert_eq!(checked(r#"{"username":"ann","revision":7.0,"sub":"x"}"#).unwrap(), ann());
    assert!(checked(r#"{"username":"ann","revision":7,"exp":1700000000.5}"#).is_ok());
    for bad in [
        r#"{"username":"ann"}"#,
        r#"{"revision":7}"#,
        r#"{"username":"ann","revision":"7"}"#,
        r#"{"username":7,"revision":7}"#,
        r#"{"username":"ann","revision":7,"exp":"never"}"#,
        r#"{"username":"ann","revision":7,"exp":null}"#,
        r#"{"username":"ann","revision":7,"nbf":null}"#,
        r#"{"username":"ann","revision":7,"exp":1700000000}"#,
        r#"{"username":"ann","revision":7,"nbf":1700000001}"#,
        "[]",
        "",
    ] {
        assert!(checked(bad).is_err(), "{bad}");
    }
}

#[test]
fn key_files_and_salts_may_have_the_forms_that_etcd_takes() {
    let directory = tempfile::tempdir().unwrap();
    let [private, _public] = pair(&directory, "rsa", &rcgen::PKCS_RSA_SHA256);
    let signing = WebTokens::new(&format!("sign-method=PS256,pub-key=,{private}")).unwrap();
    let key =
        KeyPair::from_pem(&fs::read_to_string(directory.path().join("rsa.key")).unwrap()).unwrap();
    let certificate =
        |key: &KeyPair| rcgen::CertificateParams::default().self_signed(key).unwrap().pem();
    let path = directory.path().join("chain.pem");
    let chain = [certificate(&key), certificate(&KeyPair::generate().unwrap())].concat();
    fs::write(&path, format!("Certificate:\n    Data:\n{chain}")).unwrap();
    let verifying =
        WebTokens::new(&format!("sign-method=PS256,priv-key=,pub-key={}", path.display())).unwrap();
    let token = signing.signed(&ann(), NOW).unwrap();
    assert_eq!(verifying.checked(&token, NOW).unwrap(), ann());
    let (message, mut signature) = (token.rsplit_once('.').unwrap().0, [0; 256]);
    let pair = RsaKeyPair::from_pkcs8(key.serialized_der()).unwrap();
    let longest = const { &RSA_PSS_SHA256.with_pss_salt_length(RsaPssSaltLength::Max) };
    pair.sign(longest, &SystemRandom::new(), message.as_bytes(), &mut signature).unwrap();
    let token = format!("{message}.{}", BASE64.encode(signature));
    assert_eq!(verifying.checked(&token, NOW).unwrap(), ann());
}

#[test]
fn unusable_options_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let key = secret(&directory, b"no key");
    let refusal = |options: &str| WebTokens::new(options).unwrap_err().to_string();
    assert!(refusal("").starts_with("auth: invalid auth signature method"));
    assert!(refusal("sign-method=none").starts_with("auth: invalid auth signature method"));
    assert!(refusal("sign-method=ES256").starts_with("auth: missing key data"));
    assert!(refusal("sign-method=HS256").starts_with("auth: missing key data"));
    assert!(refusal("sign-method=ES256,pub-key=/none").contains("pub-key=/none: no such file"));
    assert!(refusal(&format!("sign-method=ES256,{key}")).contains("priv-key: "));
    assert!(refusal("sign-method=HS256,ttl=soon").contains("ttl=soon"));
    let [private, _] = pair(&directory, "wrong", &rcgen::PKCS_ECDSA_P384_SHA384);
    assert!(refusal(&format!("sign-method=ES256,{private}")).contains("priv-key: "));
}
