//! Runs the store's procedures in `RECOVERY.md` as they are written. `just systemd` runs the same scenarios.

use std::path::Path;
use std::process::Command;
use std::{env, iter};

use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::has_programs;
use tempfile::TempDir;

use super::shared;

fn run(scenario: &str) {
    run_with(scenario, &[]);
}

fn run_with(scenario: &str, variables: &[(&str, &str)]) {
    if !has_programs(&["bash", "curl"]) {
        return;
    }
    let _slot = shared();
    let directory = TempDir::new().unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_replicated-kv")).parent().unwrap().to_owned();
    let path = env::var_os("PATH").unwrap();
    let output = Command::new("bash")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/manual/without-systemd"))
        .arg(scenario)
        .args(free_addresses(12).iter().map(ToString::to_string))
        .current_dir(&directory)
        .envs(variables.iter().copied())
        // curl would send its requests to a proxy that the environment names.
        .env("no_proxy", "*")
        .env("PATH", env::join_paths(iter::once(binaries).chain(env::split_paths(&path))).unwrap())
        .output_guarded()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn each_backup_restores_its_own_day() {
    run("each_backup_restores_its_own_day");
}

#[test]
fn replacing_every_disk_in_turn_keeps_the_data() {
    run("replacing_every_disk_in_turn_keeps_the_data");
}

#[test]
fn move_keeps_a_write_that_one_disk_lacks() {
    run("move_keeps_a_write_that_one_disk_lacks");
}

#[test]
fn second_try_of_a_move_uses_no_backup_of_the_first() {
    run("second_try_of_a_move_uses_no_backup_of_the_first");
}

/// `REPLICATED_KV_SEED` chooses other mistakes, and `REPLICATED_KV_ROUNDS` the number of stores.
fn run_with_seeds(scenario: &str) {
    let setting = |name, default| env::var(name).map_or(default, |text| text.parse::<u32>().unwrap());
    let first = setting("REPLICATED_KV_SEED", 1);
    for seed in (first..=u32::MAX).take(setting("REPLICATED_KV_ROUNDS", 4) as usize) {
        println!("REPLICATED_KV_SEED={seed}");
        run_with(scenario, &[("REPLICATED_KV_SEED", &seed.to_string())]);
    }
}

#[test]
#[ignore = "moves several stores again and again, which takes minutes"]
fn moves_with_random_mistakes_keep_every_write() {
    run_with_seeds("moves_with_random_mistakes");
}

#[test]
#[ignore = "restores several stores again and again, which takes minutes"]
fn restores_with_random_mistakes_keep_every_write_of_the_new_store() {
    run_with_seeds("restores_with_random_mistakes");
}
