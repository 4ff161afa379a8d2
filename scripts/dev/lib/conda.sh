# shellcheck shell=sh
# Fetches the tools of scripts/dev/package-binary from conda-forge, once. Sourced after needs.sh.

# fetch DIRECTORY PACKAGE: replaces the directory with a new installation of the package.
fetch() {
  command -v micromamba >/dev/null || refuse "micromamba is missing; see docs/internals/release-files.md"
  rm -rf "$1"
  micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "$2" >&2
}

# need_glibc DIRECTORY VERSION: provides DIRECTORY/cc, a C compiler that links against that glibc.
need_glibc() {
  # The compiler's wrapper is written last, so an unfinished download has none.
  [ ! -x "$1/cc" ] || return 0
  fetch "$1" "sysroot_linux-$(uname -m | sed s/x86_//)=$2"
  # Without -B and -L, gcc prefers this system's libraries. Its libgcc_s refers to a newer glibc.
  cat >"$1/cc" <<CC
#!/bin/sh
at=\$(dirname "\$0")/$(uname -m)-conda-linux-gnu/sysroot
exec gcc --sysroot="\$at" -B"\$at/usr/lib64" -L"\$at/usr/lib64" -Wl,--allow-shlib-undefined "\$@"
CC
  chmod +x "$1/cc"
}

# need_profdata DIRECTORY: sets $profdata to $LLVM_PROFDATA, or to that of rustup's component llvm-tools,
# or else to one below the directory.
# The format of the counts changes with LLVM's major version, so that version must be rustc's.
need_profdata() {
  llvm=$("${RUSTC:-rustc}" -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
  [ -n "$llvm" ] || refuse "rustc -vV names no version of LLVM"
  profdata=${LLVM_PROFDATA:-$("${RUSTC:-rustc}" --print target-libdir)/../bin/llvm-profdata}
  remedy="run rustup component add llvm-tools, set LLVM_PROFDATA to an llvm-profdata of LLVM $llvm, or pass --no-pgo"
  if [ -z "${LLVM_PROFDATA:-}" ] && [ ! -x "$profdata" ]; then
    profdata=$1/llvm-$llvm/bin/llvm-profdata
    if [ ! -e "$1/llvm-$llvm/complete" ]; then
      fetch "$1/llvm-$llvm" "llvm-tools=$llvm" || refuse "cannot fetch llvm-tools $llvm; $remedy"
      touch "$1/llvm-$llvm/complete"
    fi
    remedy="remove $1/llvm-$llvm to fetch it again, $remedy"
  fi
  "$profdata" --version | grep -q "LLVM version $llvm\." || refuse "$profdata does not work; $remedy"
}
