//! A container of this machine's engine, with an empty image and the machine's own libraries and
//! this program mounted.

use std::path::Path;

use anyhow::{Context, bail};
use weft_host::engine;
use weft_kernel::is_orphan;
use weft_model::objects::Engine;

use super::testbed::{DIRECTORY, PART, Testbed, spawn};

/// Empty archive (tar(5)).
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];
/// Directories of programs and libraries on various distributions.
const LIBRARIES: [&str; 5] = ["/usr", "/lib", "/lib32", "/lib64", "/nix"];
/// podman's defaults are above the hard limits of many virtual machines and containers, where it
/// can't raise them.
const ULIMITS: [&str; 2] = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"];

/// Name of the container and its image, which contains the demo's process id.
fn name() -> String {
    format!("{DIRECTORY}{}", std::process::id())
}

impl Testbed {
    /// Starts a container that serves port 80 as `shop` and has no network yet. Returns its name.
    pub(crate) fn start_container(&mut self, engine: Engine, site: &str) -> anyhow::Result<String> {
        let name = name();
        let image = self.dir.join("image.tar");
        std::fs::write(&image, EMPTY_ARCHIVE)?;
        self.engine(engine, &["import", &image.to_string_lossy(), &name])?;
        self.container = Some(engine);

        let program = std::env::current_exe()?;
        let program = program.to_string_lossy();
        let present = LIBRARIES.iter().filter(|path| Path::new(path).exists());
        let mounts = present.copied().chain([&*program]);
        let mounts: Vec<String> = mounts
            .map(|path| format!("--volume={path}:{path}:ro"))
            .collect();

        let mut run = vec!["run", "--detach", "--network=none", "--name", &name];
        run.push("--security-opt=label=disable");
        run.extend(ULIMITS);
        run.extend(mounts.iter().map(String::as_str));
        run.extend([name.as_str(), &program, PART, "serve", "shop", site]);
        self.engine(engine, &run)?;
        Ok(name)
    }

    /// Removes the container. Returns what could not be removed.
    pub(super) fn remove_container(&mut self) -> Option<String> {
        let engine = self.container.take()?;
        let removed = self.remove(engine, &name());
        removed.err().map(|error| format!("{error:#}"))
    }

    /// Removes the containers of killed demos, and returns the first engine that answers.
    pub(crate) fn find_engine(&self) -> Option<Engine> {
        let mut found = None;
        for engine in Engine::ALL {
            let list = ["ps", "--all", "--format", "{{.Names}}"];
            let Ok(names) = self.engine(engine, &list) else {
                continue;
            };
            for name in names.lines().filter(|name| is_orphan(name, DIRECTORY)) {
                // The next demo tries again.
                let _ = self.remove(engine, name);
            }
            found = found.or(Some(engine));
        }
        found
    }

    fn remove(&self, engine: Engine, name: &str) -> anyhow::Result<()> {
        // The container may not exist if it failed to start.
        let _ = self.engine(engine, &["rm", "--force", name]);
        let image = self.engine(engine, &["rmi", name]);
        image.map(drop).context("can't remove its image")
    }

    /// Runs `docker` or `podman`, and returns the output.
    fn engine(&self, engine: Engine, args: &[&str]) -> anyhow::Result<String> {
        let log = self.dir.join("engine");
        let child = spawn(&mut engine::command(engine, args), &log).context("can't start it")?;
        let output = self.finish(child, &log, engine.program())?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            let last = error.lines().rfind(|line| !line.trim().is_empty());
            bail!("{}", last.unwrap_or("unknown error").trim());
        }
        Ok(String::from_utf8(output.stdout)?)
    }
}
