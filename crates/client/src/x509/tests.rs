//! The main rules, one chain each. `interop/networks/certificates` compares all of them with Go.

use std::sync::Arc;
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{Any, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::*;
use crate::tls::{RuleVerifier, Rules};

/// 2027-01-15T08:00:00Z
const NOW: u64 = 1_800_000_000;

type Change = fn(&mut CertificateParams);

struct Made {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

fn make(name: &str, by: Option<&Made>, change: impl Fn(&mut CertificateParams)) -> Made {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let signed =
        by.map_or_else(|| params.self_signed(&key), |by| params.signed_by(&key, &by.issuer));
    Made { der: signed.unwrap().der().clone(), issuer: Issuer::new(params, key) }
}

fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn hosts(params: &mut CertificateParams, names: &[&str]) {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    params.subject_alt_names = CertificateParams::new(names).unwrap().subject_alt_names;
}

fn verify(trusted: &[&Made], shown: &[&Made], host: Option<&str>) -> Result<i64, Refusal> {
    let mut roots = Roots::default();
    for made in trusted {
        roots.add(&made.der).unwrap();
    }
    let verifier = RuleVerifier::new(Rules { roots: Some(Arc::new(roots)), ..Rules::default() });
    let others: Vec<_> = shown[1..].iter().map(|made| made.der.clone()).collect();
    verifier.verify(
        &shown[0].der,
        &others,
        host,
        UnixTime::since_unix_epoch(Duration::from_secs(NOW)),
    )
}

#[test]
fn a_trusted_certificate_that_is_no_authority_vouches_only_for_its_own_bytes() {
    let app = make("app", None, |params| params.is_ca = IsCa::ExplicitNoCa);
    assert!(verify(&[&app], &[&app], None).is_ok());
    let root = make("root", Some(&app), |_| ());
    assert_eq!(verify(&[&app], &[&root], None).unwrap_err().reason, Reason::NoAuthority);
    // The same name and key, with a new serial number to escape a revocation list.
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "app");
    params.serial_number = Some(7.into());
    let der = params.self_signed(app.issuer.key()).unwrap().der().clone();
    assert!(verify(&[&app], &[&Made { der, ..root }], None).is_err());
}

#[test]
fn the_limits_of_trusted_and_intermediate_authorities_count() {
    let cases: [(Change, &str); 6] = [
        (
            |params| params.not_after = date_time_ymd(2021, 1, 1),
            "is after 2021-01-01T00:00:00Z: renew it",
        ),
        (|params| params.not_before = date_time_ymd(2090, 1, 1), "is before 2090-01-01T00:00:00Z"),
        (|params| params.extended_key_usages = vec![ServerAuth], "lacks clientAuth"),
        (
            |params| params.key_usages = vec![KeyUsagePurpose::CrlSign],
            "not authorized to sign other",
        ),
        (|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "path length"),
        (
            |params| {
                let permitted_subtrees = vec![GeneralSubtree::DnsName("other".to_owned())];
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
            },
            "not authorized to sign for this name: \"m1.etcd\"",
        ),
    ];
    for (change, text) in cases {
        for limited in ["first", "second", "none"] {
            let authority = |name, by| {
                let limit: Change = if name == limited { change } else { |_| () };
                make(name, by, |params| {
                    ca(params);
                    limit(params);
                })
            };
            let first = authority("first", None);
            let second = authority("second", Some(&first));
            let third = authority("third", Some(&second));
            let leaf = make("leaf", Some(&third), |params| hosts(params, &["m1.etcd"]));
            let Err(refusal) = verify(&[&first], &[&leaf, &second, &third], None) else {
                assert_eq!(limited, "none", "{text}");
                continue;
            };
            let refusal = refusal.to_string();
            assert!(
                refusal.contains(text) && refusal.ends_with(&format!("(CA \"{limited}\")")),
                "{refusal}"
            );
        }
    }
}

#[test]
fn leaves_of_private_authorities_are_accepted() {
    let root = make("ca", None, ca);
    let critical_policy: Change = |params| {
        let policies = vec![0x30, 7, 0x30, 5, 6, 3, 0x2a, 3, 4];
        params.custom_extensions =
            vec![CustomExtension::from_oid_content(&[2, 5, 29, 32], policies)];
        params.custom_extensions[0].set_criticality(true);
    };
    for change in [
        ca,
        |params: &mut CertificateParams| params.extended_key_usages = vec![Any],
        critical_policy,
    ] {
        verify(&[&root], &[&make("leaf", Some(&root), change)], None).unwrap();
    }
    let leaf = make("m1", Some(&root), |params| hosts(params, &["*.etcd"]));
    let is_for = |host| verify(&[&root], &[&leaf], Some(host)).is_ok();
    assert_eq!(
        ["m1.etcd", "M1.Etcd.", "etcd", "a.m1.etcd", "m1"].map(is_for),
        [true, true, false, false, false]
    );
}

#[test]
fn the_result_holds_until_the_first_certificate_of_the_chain_ends() {
    let root = make("ca", None, |params| {
        ca(params);
        params.not_after = date_time_ymd(2030, 1, 1);
    });
    assert_eq!(verify(&[&root], &[&make("leaf", Some(&root), |_| ())], None), Ok(1_893_456_000));
}

#[test]
fn malformed_looping_and_very_long_chains_are_refused_quickly() {
    let root = make("ca", None, ca);
    let mut chain = vec![make("0", Some(&root), ca)];
    for number in 1..150 {
        chain.push(make(&number.to_string(), chain.last(), ca));
    }
    let long: Vec<_> = chain.iter().rev().collect();
    // Each is a possible issuer of all the others.
    let mut namesakes = vec![make("same", None, ca)];
    for _ in 0..60 {
        namesakes.push(make("same", namesakes.last(), ca));
    }
    assert!(verify(&[&root], &long[100..], None).is_ok());
    for shown in [long, namesakes.iter().rev().collect()] {
        assert_eq!(verify(&[&root], &shown, None).unwrap_err().reason, Restriction::Work.into());
    }
    let circle = [&namesakes[1], &namesakes[0], &namesakes[0], &namesakes[1]];
    assert!(verify(&[&root], &circle, None).unwrap_err().to_string().contains("unknown authority"));
    for length in 0..root.der.len() {
        assert!(matches!(Certificate::parse(&root.der[..length]), Err(Reason::Malformed(_))));
    }
}

#[test]
fn many_names_under_many_constraints_are_not_compared() {
    let names: Vec<_> = (0..600).map(|number| format!("n{number}")).collect();
    let root = make("ca", None, |params| {
        ca(params);
        let permitted_subtrees = names.iter().cloned().map(GeneralSubtree::DnsName).collect();
        params.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
    });
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let with = |count| {
        verify(&[&root], &[&make("leaf", Some(&root), |p| hosts(p, &names[..count]))], None)
    };
    assert!(with(400).is_ok());
    assert_eq!(with(600).unwrap_err().reason, Restriction::Work.into());
}
