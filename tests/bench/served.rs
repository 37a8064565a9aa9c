//! `shard-manager serve` as a process with a store of its own, which can be killed and started again.

use crate::cluster::folder;
use crate::figure::Result;
use crate::processes::{Process, binary, free_address};
use leasehold_model::Address;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::sleep;

const START_PATIENCE: Duration = Duration::from_secs(60);
/// How many warnings are shown.
const WARNINGS_SHOWN: usize = 3;

pub struct ServedManager {
    pub grpc: Address,
    pub http: Address,
    process: Option<Process>,
    settings: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    folder: TempDir,
}

impl ServedManager {
    /// Starts it with so many shards and these `KEY=VALUE` settings. All others have their defaults.
    pub async fn start(shards: u32, settings: &[&str]) -> Result<Self> {
        Self::start_at(free_address()?, shards, settings).await
    }

    /// The same at this gRPC address.
    pub async fn start_at(grpc: Address, shards: u32, settings: &[&str]) -> Result<Self> {
        let (http, folder) = (free_address()?, folder()?);
        let mut all = vec![
            format!("store.url=sqlite:{}", folder.path().join("manager.db").display()),
            format!("listen.grpc={grpc}"),
            format!("listen.http={http}"),
            format!("cluster.shard_count={shards}"),
        ];
        all.extend(settings.iter().map(ToString::to_string));
        let mut manager = Self { grpc, http, process: None, settings: all, environment: Vec::new(), folder };
        manager.restart().await?;
        Ok(manager)
    }

    /// Kills the process, if there is one, and starts another on the same store and ports.
    pub async fn restart(&mut self) -> Result<()> {
        self.process = None;
        let log = File::options().create(true).append(true).open(self.folder.path().join("log"))?;
        let mut command = Command::new(binary()?);
        command.envs(self.environment.iter().cloned());
        command.arg("serve").args(self.settings.iter().flat_map(|setting| ["--set", setting]));
        self.process = Some(Process::start_logged(command.stdout(Stdio::null()), log)?);
        let until = Instant::now() + START_PATIENCE;
        while TcpStream::connect(self.grpc.as_str()).await.is_err() {
            if Instant::now() > until {
                return Err(format!("the manager does not listen: {}", self.log()?).into());
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Restarts it with the fault matrix's library, which makes each sync take so much longer. It needs x86-64.
    pub async fn slow_down_disk(&mut self, delay: Duration) -> Result<()> {
        let [library, control] = ["faults.so", "faults"].map(|name| self.folder.path().join(name));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/chaos/faults/preload.c");
        let options =
            ["-O2", "-shared", "-fPIC", "-fno-stack-protector", "-fcf-protection=none", "-pthread", source, "-o"];
        if !Command::new("cc").args(options).arg(&library).status()?.success() {
            return Err(format!("{source} does not compile").into());
        }
        // `struct control`: the machine's clocks, and `sync_delay_ns` as the eleventh of fifteen words.
        let mut words = [0; 15];
        words[10] = u64::try_from(delay.as_nanos())?;
        fs::write(&control, words.map(u64::to_ne_bytes).as_flattened())?;
        self.environment = vec![("LD_PRELOAD", library), ("LEASEHOLD_FAULTS", control)];
        self.restart().await
    }

    /// The CPU time that the present process has used, in steps of 10 ms.
    pub fn cpu(&self) -> Result<Duration> {
        self.process()?.cpu()
    }

    pub fn process(&self) -> Result<&Process> {
        Ok(self.process.as_ref().ok_or("the manager is not running")?)
    }

    /// Prints how many warnings and errors it has logged, and the last ones.
    pub fn show_warnings(&self) -> Result<()> {
        let log = self.log()?;
        let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR")).collect();
        eprintln!("  the manager logged {} warnings", warnings.len());
        warnings.iter().rev().take(WARNINGS_SHOWN).rev().for_each(|line| eprintln!("    {line}"));
        Ok(())
    }

    fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join("log"))?)
    }
}
