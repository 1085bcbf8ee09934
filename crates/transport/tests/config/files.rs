//! Tests of file types, owners and permissions on the real file system.

use std::fs::{self, Permissions};
use std::io::{Write, stderr};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use crate::support::{MAKE_PRIVATE, SECRET, text, warnings};
use replink_transport::config::{Config, Outline, open_file};

/// Turns a blocking read into a test failure.
const DEADLINE: Duration = Duration::from_secs(120);

/// Runs `work` on another thread, and panics if it does not finish by [`DEADLINE`].
fn with_deadline<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = channel();
    thread::spawn(move || done.send(work()));
    result.recv_timeout(DEADLINE).expect("the call did not return in time")
}

fn load(path: &Path) -> String {
    let path = path.to_owned();
    with_deadline(move || Config::load(path).err().map_or_default(|errors| errors.to_string()))
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Creates a directory with a `cluster.toml` that has `auth` in `[cluster.auth]`, and a `cluster.key`.
/// Returns the directory and the two paths.
fn folder(auth: &str) -> (tempfile::TempDir, PathBuf, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let [toml, key] = ["cluster.toml", "cluster.key"].map(|name| folder.path().join(name));
    fs::write(&toml, text("", auth, "", "")).unwrap();
    fs::write(&key, SECRET).unwrap();
    set_mode(&toml, 0o600);
    set_mode(&key, 0o600);
    (folder, toml, key)
}

fn make_pipe(path: &Path) {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg("-m").arg("600").arg(path).status().unwrap().success());
}

#[test]
fn a_pipe_without_a_writer_is_refused_without_blocking() {
    for (auth, key) in [
        ("shared_secret_file = \"cluster.key\"", "shared_secret_file"),
        ("pairwise = \"cluster.key\"", "pairwise"),
        (
            &format!("shared_secret = \"{SECRET}\"\naccept_secret_files = [\"cluster.key\"]"),
            "accept_secret_files[0]",
        ),
    ] {
        let (_folder, toml, pipe) = folder(auth);
        make_pipe(&pipe);
        let shown = load(&toml);
        let expected = format!(
            "cluster.auth.{key}: names a file that can't be read: it is a pipe that is empty and has no writer; "
        );
        assert!(shown.contains(&expected), "{shown}");
    }
    let (folder, toml, _) = folder("");
    make_pipe(&toml);
    assert!(
        load(&toml).contains(": can't be read: it is a pipe that is empty and has no writer; "),
        "{}",
        load(&toml)
    );
    assert!(with_deadline(move || Outline::load(toml).is_err()));
    for (path, what) in [("/dev/null", "a device"), ("/dev/zero", "a device"), ("/", "a directory")] {
        let error = with_deadline(move || open_file(path).unwrap_err());
        assert_eq!(error.to_string(), format!("it is {what}, not a regular file"));
        // A symbolic link to it is refused too.
        let link = folder.path().join("link");
        symlink(path, &link).unwrap();
        assert!(open_file(&link).is_err());
        fs::remove_file(link).unwrap();
    }
}

/// Kubernetes mounts a Secret as symbolic links to a group-readable file, inside a sticky directory.
#[test]
fn a_kubernetes_secret_layout_raises_no_warning() {
    let (folder, toml, key) = folder("shared_secret_file = \"secret/cluster.key\"");
    let [secret, data] = ["secret", "secret/..2026_11_27"].map(|name| folder.path().join(name));
    fs::create_dir(&secret).unwrap();
    fs::create_dir(&data).unwrap();
    set_mode(&secret, 0o1777);
    fs::rename(&key, data.join("cluster.key")).unwrap();
    set_mode(&data.join("cluster.key"), 0o440);
    symlink("..2026_11_27", secret.join("..data")).unwrap();
    symlink("..data/cluster.key", secret.join("cluster.key")).unwrap();
    let config = Config::load(&toml).unwrap();
    assert_eq!(config.auth.secret_remarks, []);
}

fn load_warnings(toml: &Path) -> Vec<String> {
    warnings(&Config::load(toml).unwrap())
}

#[test]
fn an_inline_secret_is_refused_in_a_file_that_other_users_can_access() {
    let both = format!("shared_secret_file = \"cluster.key\"\naccept_secrets = [\"another-{SECRET}\"]");
    for auth in [&format!("shared_secret = \"{SECRET}\""), &both] {
        let (_folder, toml, _) = folder(auth);
        let file = toml.display();
        set_mode(&toml, 0o644);
        let expected =
            format!("{file} holds a secret and is readable by all users (mode 0644); {MAKE_PRIVATE} {file}");
        assert!(load(&toml).ends_with(&expected), "{}", load(&toml));
        set_mode(&toml, 0o660);
        let expected = format!(
            "{file} holds a secret and is writable by its group (mode 0660); run chmod g-w,o= {file}"
        );
        assert_eq!(load_warnings(&toml), [expected]);
        for mode in [0o400, 0o440, 0o600, 0o640] {
            set_mode(&toml, mode);
            assert_eq!(load_warnings(&toml), [""; 0]);
        }
    }
    // A file without a secret may be world-readable.
    for none in ["", "\naccept_secrets = []"] {
        let (_folder, toml, _) = folder(&format!("shared_secret_file = \"cluster.key\"{none}"));
        set_mode(&toml, 0o644);
        assert_eq!(load_warnings(&toml), [""; 0]);
    }
}

#[test]
fn a_suggested_command_quotes_its_path() {
    let (folder, toml, key) = folder("shared_secret_file = 'a key; $(true)'");
    let odd = folder.path().join("a key; $(true)");
    fs::rename(key, &odd).unwrap();
    set_mode(&odd, 0o644);
    let error = load(&toml);
    let (_, command) = error.split_once(" run ").unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
    assert_eq!(load(&toml), "");
}

/// Returns each way to name `cluster.key` in `[cluster.auth]`, with suitable content for the file.
fn key_file_uses() -> [(String, String); 3] {
    let digits = "f0a008f42da7fd07f64a5c9c5fa4b3fa1545e5ef8e94560ce2add7cc8b691063";
    let pairs = format!("pair secrets of replica 0, app replink\n1 {digits}\n");
    let accepted = format!("shared_secret = \"{SECRET}\"\naccept_secret_files = [\"cluster.key\"]");
    [
        ("shared_secret_file = \"cluster.key\"".to_owned(), SECRET.to_owned()),
        (accepted, SECRET.to_owned()),
        ("pairwise = \"cluster.key\"".to_owned(), pairs),
    ]
}

#[test]
fn a_group_writable_key_file_loads_with_a_warning() {
    for (auth, content) in key_file_uses() {
        let (_folder, toml, key) = folder(&auth);
        fs::write(&key, content).unwrap();
        set_mode(&key, 0o660);
        let file = key.display();
        let expected = format!(
            "{file} holds a secret and is writable by its group (mode 0660); run chmod g-w,o= {file}"
        );
        assert_eq!(load_warnings(&toml), [expected]);
    }
}

#[test]
fn a_secret_in_a_file_of_another_user_loads_with_a_warning() {
    let (_folder, toml, key) = folder("shared_secret_file = \"cluster.key\"");
    if chown(&key, Some(12_345), None).is_err() {
        // Written directly, because the test harness hides the output of a passing test.
        let _ = writeln!(stderr(), "skipped: only root can change a file's owner");
        return;
    }
    let assert_warning = |toml: &Path, file: &Path| {
        let [warning] = &load_warnings(toml)[..] else { panic!("expected one warning") };
        assert!(warning.contains("belongs to user 12345"), "{warning}");
        assert!(!warning.contains("to root"), "that user may run the replica: {warning}");
        assert!(warning.ends_with(&format!("chown USER {}", file.display())), "{warning}");
    };
    assert_warning(&toml, &key);
    let (_folder, toml, _) = folder(&format!("shared_secret = \"{SECRET}\""));
    chown(&toml, Some(12_345), None).unwrap();
    assert_warning(&toml, &toml);
}

/// Opens the write end of a pipe. Read access keeps `open` from blocking until there is a reader.
fn pipe_writer(path: &Path) -> fs::File {
    fs::OpenOptions::new().read(true).write(true).open(path).unwrap()
}

#[test]
fn a_secret_is_read_from_a_pipe_with_a_writer() {
    let (_folder, toml, key) = folder("shared_secret_file = \"cluster.key\"");
    let expected = Config::load(&toml).unwrap();
    make_pipe(&key);
    // Like `<(command)`: the data is in the pipe and the writer has exited.
    let mut writer = pipe_writer(&key);
    let _keeps_the_data = fs::File::open(&key).unwrap();
    writer.write_all(SECRET.as_bytes()).unwrap();
    drop(writer);
    assert_eq!(Config::load(&toml).unwrap().changed(&expected), [""; 0]);
}

#[test]
fn a_pipe_whose_writer_never_finishes_times_out() {
    let (_folder, toml, key) = folder("shared_secret_file = \"cluster.key\"");
    make_pipe(&key);
    let _writer = pipe_writer(&key);
    let shown = load(&toml);
    assert!(shown.contains("it is a pipe whose writer did not finish within 5s"), "{shown}");
}

#[test]
fn a_configuration_that_all_users_can_write_is_refused_whatever_it_says() {
    for auth in ["shared_secret_file = 'cluster.key'", "enabled = false"] {
        let (_folder, toml, _) = folder(auth);
        set_mode(&toml, 0o666);
        let remedy = format!("run chmod o-w {}", toml.display());
        assert!(load(&toml).ends_with(&remedy), "{auth}: {}", load(&toml));
        assert!(Outline::load(&toml).unwrap_err().to_string().ends_with(&remedy));
    }
}
