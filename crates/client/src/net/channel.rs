//! A gRPC channel to a server that is not etcd.

use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

use super::Traffic;
use crate::Error;
use crate::endpoint::{Endpoint, Security};

/// Returns a channel without TLS that connects when it is used, and again after each failure. `timeout` bounds connections
/// and calls. Must be called within a runtime.
pub fn grpc_channel(address: &str, timeout: Duration) -> Result<Channel, Error> {
    let endpoint = Endpoint::parse(address.trim_start_matches("dns:///"))?;
    if endpoint.security == Security::Always {
        return Err(Error::endpoint(address, &std::io::Error::other("TLS is not supported here")));
    }
    let transport = tonic::transport::Endpoint::from(endpoint.uri(false)?);
    let connect = tower::service_fn(move |_: http::Uri| {
        let Endpoint { text, address, .. } = endpoint.clone();
        async move {
            let connected = async { address.route(Traffic::Opaque).await?.connect(None).await };
            let warn =
                |error: &std::io::Error| tracing::warn!(address = text, %error, "cannot connect");
            connected.await.inspect_err(warn).map(TokioIo::new)
        }
    });
    Ok(transport.connect_timeout(timeout).timeout(timeout).connect_with_connector_lazy(connect))
}
