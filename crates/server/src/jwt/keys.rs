//! Keys of all algorithms that etcd has (RFC 7518 §3, RFC 8037).

use std::fmt;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeyPair as RsaKeyPair;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaEncoding};
use aws_lc_rs::signature::{
    EcdsaSigningAlgorithm, ParsedPublicKey, RsaPssSaltLength, VerificationAlgorithm,
};
use aws_lc_rs::{constant_time, hmac};
use client::tls::{private_key, public_key};

use super::Error;

/// What an algorithm needs to sign and to verify.
enum Kind {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

const ALGORITHMS: &[(&str, Kind)] = &[
    ("HS256", Kind::Hmac(hmac::HMAC_SHA256)),
    ("HS384", Kind::Hmac(hmac::HMAC_SHA384)),
    ("HS512", Kind::Hmac(hmac::HMAC_SHA512)),
    ("RS256", Kind::Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Kind::Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Kind::Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Kind::Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Kind::Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Kind::Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512)),
    (
        "ES256",
        Kind::Ecdsa(
            &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            &signature::ECDSA_P256_SHA256_FIXED,
        ),
    ),
    (
        "ES384",
        Kind::Ecdsa(
            &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
            &signature::ECDSA_P384_SHA384_FIXED,
        ),
    ),
    (
        "ES512",
        Kind::Ecdsa(
            &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
            &signature::ECDSA_P521_SHA512_FIXED,
        ),
    ),
    ("EdDSA", Kind::Ed25519),
];

/// RFC 7518 wants a salt as long as the hash, but older Go libraries and `openssl` sign with the longest one.
const LONGEST_SALTS: &[(&str, &dyn VerificationAlgorithm)] = &[
    ("PS256", &signature::RSA_PSS_2048_8192_SHA256.with_pss_salt_length(RsaPssSaltLength::Max)),
    ("PS384", &signature::RSA_PSS_2048_8192_SHA384.with_pss_salt_length(RsaPssSaltLength::Max)),
    ("PS512", &signature::RSA_PSS_2048_8192_SHA512.with_pss_salt_length(RsaPssSaltLength::Max)),
];

/// The keys of one algorithm.
pub(super) enum Keys {
    Secret(hmac::Key),
    /// The public key is there once for each form of signature.
    Pair {
        private: Option<Private>,
        public: Vec<ParsedPublicKey>,
    },
}

/// A key that signs.
pub(super) enum Private {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}

impl Keys {
    /// Parses the content of key files for the algorithm `name`. Returns the algorithm's name, too.
    pub(super) fn new(
        name: &str,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<(&'static str, Self), Error> {
        let found = ALGORITHMS.iter().find(|(known, _)| *known == name);
        let (name, kind) = found.ok_or_else(|| Error::Method(name.to_owned()))?;
        let verification: &'static dyn VerificationAlgorithm = match kind {
            Kind::Hmac(algorithm) => {
                let secret =
                    private.filter(|secret| !secret.is_empty()).ok_or(Error::MissingKey)?;
                return Ok((name, Self::Secret(hmac::Key::new(*algorithm, secret))));
            }
            Kind::Rsa(_, verification) | Kind::Ecdsa(_, verification) => *verification,
            Kind::Ed25519 => &signature::ED25519,
        };
        let private = private.map(|pem| Private::parse(kind, pem)).transpose()?;
        let invalid = |error: &dyn fmt::Display| Error::Option(format!("pub-key: {error}"));
        let public = match (public, &private) {
            (Some(pem), _) => public_key(pem).map_err(|reason| invalid(&reason))?,
            (None, Some(private)) => private.public()?,
            (None, None) => return Err(Error::MissingKey),
        };
        let longest_salt = LONGEST_SALTS.iter().find(|(known, _)| known == name);
        let public = std::iter::once(verification)
            .chain(longest_salt.map(|(_, verification)| *verification))
            .map(|verification| ParsedPublicKey::new(verification, &public))
            .collect::<Result<_, _>>()
            .map_err(|error| invalid(&error))?;
        let keys = Self::Pair { private, public };
        if keys.sign(b"").is_some_and(|signature| !keys.verify(b"", &signature)) {
            return Err(Error::KeyMismatch);
        }
        Ok((name, keys))
    }

    /// Signs a message, if there is a key that can.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair { private, .. } => match private.as_ref()? {
                Private::Rsa(pair, encoding) => {
                    let mut signature = vec![0; pair.public_modulus_len()];
                    pair.sign(*encoding, &random, message, &mut signature).ok()?;
                    Some(signature)
                }
                Private::Ecdsa(pair) => Some(pair.sign(&random, message).ok()?.as_ref().to_vec()),
                Private::Ed25519(pair) => Some(pair.sign(message).as_ref().to_vec()),
            },
        }
    }

    /// Returns whether the signature is that of the message.
    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key) => {
                let expected = hmac::sign(key, message);
                constant_time::verify_slices_are_equal(expected.as_ref(), signature).is_ok()
            }
            Self::Pair { public, .. } => {
                public.iter().any(|public| public.verify_sig(message, signature).is_ok())
            }
        }
    }
}

impl Private {
    fn parse(kind: &Kind, pem: &[u8]) -> Result<Self, Error> {
        let invalid = |error: &dyn fmt::Display| Error::Option(format!("priv-key: {error}"));
        let key = private_key(pem).map_err(|reason| invalid(&reason))?;
        let der = key.secret_der();
        let parsed = match kind {
            Kind::Rsa(encoding, _) => RsaKeyPair::from_der(der)
                .or_else(|_pkcs8| RsaKeyPair::from_pkcs8(der))
                .map(|pair| Self::Rsa(pair, *encoding)),
            Kind::Ecdsa(signing, _) => {
                EcdsaKeyPair::from_private_key_der(signing, der).map(Self::Ecdsa)
            }
            Kind::Ed25519 => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Self::Ed25519),
            Kind::Hmac(_) => return Err(Error::MissingKey),
        };
        parsed.map_err(|error| invalid(&error))
    }

    /// Returns the public part.
    fn public(&self) -> Result<Vec<u8>, Error> {
        let der = match self {
            Self::Rsa(pair, _) => pair.public_key().as_der(),
            Self::Ecdsa(pair) => pair.public_key().as_der(),
            Self::Ed25519(pair) => pair.public_key().as_der(),
        };
        der.map(|der| der.as_ref().to_vec()).map_err(|_unspecified| Error::KeyMismatch)
    }
}
