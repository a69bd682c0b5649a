//! `cargo run --release --example beside -p thalweg-rest-proxy -- HOST:PORT REGISTRY PROXY`: a schema registry and a
//! REST proxy beside the cluster at the first address. They are alone in their process, which shows what they cost
//! without a node.

use http_server::Service;
use schema_registry::{Anonymous, Cluster, Entrance};

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [bootstrap, registry, proxy] = &arguments[..] else { panic!("usage: beside HOST:PORT REGISTRY PROXY") };
    let cluster = Cluster { bootstrap: bootstrap.clone(), security: None };
    let entrance = Entrance::open(Anonymous::Trusted);
    let listen = |address: &str| entrance.listen(address).unwrap_or_else(|why| panic!("{why}"));
    let (of_registry, of_proxy) = ((cluster.clone(), entrance.clone()), (cluster, entrance.clone()));
    let serve = move |listener| schema_registry::serve(listener, of_registry.0, of_registry.1);
    let registry = Service::start("schema-registry", listen(registry), serve).expect("a thread");
    let serve = move |listener| thalweg_rest_proxy::serve(listener, of_proxy.0, of_proxy.1);
    let proxy = Service::start("rest-proxy", listen(proxy), serve).expect("a thread");
    println!("ready {} {}", registry.url(), proxy.url());
    loop {
        std::thread::park();
    }
}
