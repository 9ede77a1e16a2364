//! `packaging/sign`, and the check that docs/install.md describes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use weft_lab::{Lab, Out, run_command};

#[test]
fn only_unchanged_packages_pass_the_check_of_their_signature() {
    let lab = Lab::new("signed");
    let packages = lab.dir().join("target/package");
    fs::create_dir_all(packages.join("arm64")).unwrap();
    let files = [
        "weft_1.0_amd64.deb",
        "weft",
        "arm64/weft",
        "weft_amd64",
        "weft_arm64",
        "weft-cni",
        "weft-image_amd64.tar",
    ];
    for name in files {
        fs::write(packages.join(name), name).unwrap();
    }
    let run = |script: &str| -> Out {
        let argv = ["sh", "-ec", script].map(str::to_owned);
        let sign = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/sign");
        let env = [
            ("DIR", lab.dir()),
            ("CARGO_TARGET_DIR", &lab.dir().join("target")),
            ("SIGN", &sign),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value.display().to_string()));
        run_command(&argv, &env, &[], Duration::from_secs(60))
    };
    run("cd \"$DIR\"
        for name in ours theirs; do ssh-keygen -q -t ed25519 -N '' -f $name; done
        echo \"weft $(cat ours.pub)\" >target/package/signers")
    .ok();
    let sign = |key: &str| run(&format!("\"$SIGN\" \"$DIR/{key}\"")).ok();
    let check = || {
        run("cd \"$DIR/target/package\"
            ssh-keygen -Y verify -f signers -I weft -n weft-package -s SHA256SUMS.sig <SHA256SUMS
            sha256sum --check --ignore-missing SHA256SUMS")
    };
    sign("ours");
    let valid = check().ok();
    assert!(valid.contains("arm64/weft: OK"), "{valid}");
    sign("theirs");
    assert!(!check().is_ok(), "another key");
    sign("ours");
    for name in files {
        fs::write(packages.join(name), "changed").unwrap();
        assert!(!check().is_ok(), "{name} was changed");
        fs::write(packages.join(name), name).unwrap();
    }
}
