//! Finds the file in which an override takes effect. Compose reads only one by itself, so a new
//! one could hide the project's own.

use std::path::{Path, PathBuf};

use crate::arguments::Arguments;

const PROJECT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// In Compose's order of preference.
const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
const FILES_VARIABLE: &str = "COMPOSE_FILE";

/// Says what to do with an override.
pub fn advice(arguments: &Arguments) -> String {
    if arguments.files().next().is_some() {
        return "save it in a new file, and pass that with a last -f".to_owned();
    }

    let start = arguments.project_directory().unwrap_or(".");
    let start = std::fs::canonicalize(start).unwrap_or_else(|_| start.into());
    if has_files_variable(arguments, &start) {
        return format!("save it in a new file, and append that to {FILES_VARIABLE}");
    }

    let mut directories = start.ancestors();
    let directory = directories.find(|directory| first_in(directory, &PROJECT_FILES).is_some());
    let directory = directory.unwrap_or(&start);
    match first_in(directory, &OVERRIDE_FILES) {
        Some(file) => format!("merge it into {}", file.display()),
        None => format!(
            "save it as {}",
            directory.join("compose.override.yaml").display()
        ),
    }
}

fn first_in(directory: &Path, names: &[&str]) -> Option<PathBuf> {
    names
        .iter()
        .map(|name| directory.join(name))
        .find(|file| file.exists())
}

fn has_files_variable(arguments: &Arguments, directory: &Path) -> bool {
    let mut files: Vec<PathBuf> = arguments.env_files().map(PathBuf::from).collect();
    if files.is_empty() {
        files.push(directory.join(".env"));
    }

    let sets_it = |line: &str| {
        let name = line.split(['=', ':']).next().unwrap_or_default();
        name.trim().trim_start_matches("export ") == FILES_VARIABLE
    };
    let mut texts = files
        .iter()
        .filter_map(|file| std::fs::read_to_string(file).ok());
    std::env::var_os(FILES_VARIABLE).is_some() || texts.any(|text| text.lines().any(sets_it))
}
