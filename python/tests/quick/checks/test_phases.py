"""The command of a phase gets the scripts' own settings."""

from __future__ import annotations

from tests.support.checkout import ROOT


def test_a_phase_builds_and_runs_the_system_tier(checkout):
    said = checkout.run(
        "bash",
        "-c",
        """. "$0/phases.bash"; . "$0/rust.bash"
        cargo() { echo "$@"; }; checks() { echo "$@"; }
        phase build build_programs; phase tests run_cluster_tests""",
        ROOT / "scripts/dev/lib",
    )
    assert said.count("--features holdfast-cluster-tests/system") == 2
