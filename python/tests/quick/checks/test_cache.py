"""The cache serves another clone, holds nothing of ours, and is never needed."""

from __future__ import annotations

LOCK = '[[package]]\nname = "sled"\nsource = "registry"\n[[package]]\nname = "holdfast-node"\n'
MANIFESTS = {"Cargo.lock": LOCK, "Cargo.toml": "", ".cargo/config.toml": ""}
THEIRS = [".fingerprint/sled-aa/lib", "build/sled-aa/output", "deps/libsled-aa.rlib"]
OURS = [".fingerprint/holdfast-node-bb/lib", "deps/libholdfast_node-bb.rlib", "holdfast"]


def built(checkout):
    """The times of the built files, by which cargo judges them."""
    debug = checkout.root / "target/debug"
    files = (path for path in debug.rglob("*") if path.is_file())
    return {str(path.relative_to(debug)): path.stat().st_mtime_ns for path in files}


def test_clone_with_the_same_lock_file_gets_only_third_party_crates(checkout, clone):
    checkout.write({**MANIFESTS, **{f"target/debug/{name}": "" for name in THEIRS + OURS}})
    checkout.checks("save-crates")
    clone.write({**MANIFESTS, "Cargo.lock": LOCK + "\n"})
    clone.checks("restore-crates")
    assert built(clone) == {}
    clone.write(MANIFESTS)
    clone.checks("restore-crates")
    assert built(clone) == {name: built(checkout)[name] for name in THEIRS}


def test_environment_moves_with_its_scripts_and_only_two_are_kept(checkout, clone):
    checkout.write({"env/bin/tool": f"#!{checkout.root}/env/bin/python"})
    for requirements in "abc":
        checkout.checks("save-environment", "env", requirements)
    clone.checks("restore-environment", "env", "a")
    assert not (clone.root / "env").exists()
    clone.checks("restore-environment", "env", "b")
    assert clone.read("env/bin/tool") == f"#!{clone.root}/env/bin/python"


def test_unusable_cache_is_a_warning(checkout):
    checkout.write(MANIFESTS)
    for command in ("restore-crates", "save-crates"):
        assert "continuing without" in checkout.checks(command, HOLDFAST_CACHE="Cargo.lock")
