//! A replica whose server loads its configuration with figment. It reloads on SIGHUP and when a file changes,
//! and `replink check`, `status` and `rotate` work with it.
//!
//! Run it as `figment-server server.toml`. The file has `metrics = "127.0.0.1:9400"` above its `[cluster]`
//! table. Variables override the file, as in `ORDERS_CLUSTER__REPLICA_ID=1`.

use std::path::{Path, PathBuf};

use embedders::Failure;
use figment::Figment;
use figment::providers::{Env, Format, Toml};
use replink_ops::{MetricsServer, Monitor, Observer, Reloader, Systemd};
use replink_tokio::transport::config::ClusterSettings;
use replink_tokio::{Cluster, ClusterOptions, Config, Raw};
use serde::Deserialize;

#[derive(Deserialize)]
struct Settings {
    /// The address of `/metrics`, which `replink status` and `replink rotate` read.
    metrics: String,
    cluster: ClusterSettings,
}

/// Loads the configuration, at startup and for each reload.
///
/// The CLI reads only the file, so keep the name, the app, the key files and the roster there.
fn load(file: &Path) -> Result<(Settings, Config), Failure> {
    // `Toml::file` would also search the parent directories, and might find another file than the CLI does.
    let layers = Figment::from(Toml::file_exact(file)).merge(Env::prefixed("ORDERS_").split("__"));
    let settings: Settings = layers.extract()?;
    // Key paths start at the file's directory, as they do for the CLI. The reloader learns of the file too.
    let config = Config::loader().build_for_file(&settings.cluster, file)?;
    Ok((settings, config))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let file = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: figment-server FILE")?);
    let systemd = Systemd::from_environment();
    // Leave out `on_sighup` if your server has another use for that signal.
    let reloader = Reloader::new().on_sighup()?.on_file_change().with_systemd(&systemd);
    let (settings, config) = load(&file)?;
    let replica = config.replica_id.ok_or("set cluster.replica_id or ORDERS_CLUSTER__REPLICA_ID")?;

    let observer = Observer::default();
    let hook = observer.clone();
    let options = ClusterOptions::new(replica).on_event(move |event| hook.observe(event));
    let (cluster, _incoming) = Cluster::<Raw>::start(config, options).await?;
    let handle = cluster.handle().ok_or("a simulated cluster has no handle")?;
    let monitor = Monitor::new(handle.clone()).with_observer(observer);

    let running = cluster.clone();
    let _reloader = reloader.start(&monitor, move |_| Ok(running.reload(load(&file)?.1)?))?;
    let _metrics = MetricsServer::bind(settings.metrics.as_str())?.start(&monitor)?;
    systemd.start(handle)?;
    cluster.stopped().await;
    Ok(())
}
