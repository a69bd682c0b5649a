//! `cargo xtask peers`: downloads the third-party clients and tools that the test harnesses use, in parallel. The test
//! command runs this while the node compiles. Without it, the harnesses download each tool on first use.

use conformance::error::TestError;
use conformance::external_tools;
use conformance::object_store::S3Server;

/// The name of an arbitrary Node.js client script. Requesting any such script installs the npm packages that all of
/// them need.
const NODEJS_CLIENT_SCRIPT: &str = "peer.mjs";

/// A package manager's name and the function that downloads its packages.
type PackageDownloader = (&'static str, fn() -> Result<(), TestError>);

const PACKAGE_DOWNLOADERS: [PackageDownloader; 5] = [
    ("apt-get", fetch_debian_packages),
    ("maven", fetch_maven_jars),
    ("pip", fetch_python_packages),
    ("npm", fetch_npm_packages),
    ("go", fetch_go_modules),
];

/// Downloads all third-party clients and tools. A failed download is not an error here; the tests that need the tool
/// report it.
pub(crate) fn run() {
    std::thread::scope(|scope| {
        for (manager, fetch) in PACKAGE_DOWNLOADERS {
            scope.spawn(move || match fetch() {
                Ok(()) => println!("{manager}: all packages are available"),
                Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
                    println!("{manager}: {reason}")
                }
            });
        }
    });
}

fn fetch_debian_packages() -> Result<(), TestError> {
    external_tools::kcat_binary()?;
    external_tools::prometheus_dir()?;
    external_tools::ensure_network_tools()?;
    external_tools::ensure_kerberos_packages()?;
    external_tools::debian_binary("jq", "--version")?;
    external_tools::debian_binary("strace", "--version")?;
    external_tools::ensure_chromium()?;
    external_tools::debian_binary("valgrind", "--version").map(drop)
}

fn fetch_maven_jars() -> Result<(), TestError> {
    external_tools::java_peer(&external_tools::kafka_jars()?)?;
    external_tools::engines::jars("connect")?;
    external_tools::engines::jars("connect-file")?;
    external_tools::engines::jars("connect-console")?;
    external_tools::java_schemas().map(drop)
}

fn fetch_python_packages() -> Result<(), TestError> {
    external_tools::conda_binaries(S3Server::DEFAULT.package())?;
    external_tools::conda_binaries("kubernetes-helm")?;
    external_tools::python_with_clients().map(drop)
}

fn fetch_npm_packages() -> Result<(), TestError> {
    external_tools::nodejs_client_script(NODEJS_CLIENT_SCRIPT)?;
    external_tools::node_schemas()?;
    external_tools::azurite_script()?;
    external_tools::browser_script("console.mjs").map(drop)
}

fn fetch_go_modules() -> Result<(), TestError> {
    external_tools::go_binary("franz").map(drop)
}
