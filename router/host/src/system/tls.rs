//! The ciphers of weft's TLS clients.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange, but these clients send no secret that stays \
        valid for long"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
